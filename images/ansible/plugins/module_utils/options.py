"""Reads the options of a task as the command line reads its flags.

Ansible's own conversion takes null for an omitted option, divides a text at its commas, and turns `no` into the text "False".
Each of these can widen a rule, so these functions read the options as the task has written them.
"""

from __future__ import annotations

from collections.abc import Iterable

from ansible.module_utils.basic import AnsibleModule, _load_params

# The options for which null is just no text.
FREE_TEXTS = ("comment", "reason")

NEEDS_QUOTES = "because YAML reads words such as `on` and `no` in that way; put the word in quotes"


def read_lists(module: AnsibleModule, unused: Iterable[str] = ()) -> dict[str, list[str]]:
    """Returns the words for each option that takes a list. The `unused` options do not apply to this task, so they may be null."""
    written = _load_params()

    lists: dict[str, list[str]] = {}
    for option, spec in module.argument_spec.items():
        if spec["type"] == "list":
            is_omitted = option not in written or (option in unused and written[option] is None)
            lists[option] = [] if is_omitted else list_words(module, option, written[option])
    return lists


def list_words(module: AnsibleModule, option: str, value: object) -> list[str]:
    if value is None:
        module.fail_json(msg=f"`{option}` is null, so nothing was changed; give it a value, or leave it out with `default(omit, true)`")
    if value == []:
        module.fail_json(msg=f"`{option}` is an empty list; nothing was changed")
    if isinstance(value, str):
        return text_words(module, option, value)

    items = value if isinstance(value, list) else [value]
    if any(isinstance(item, bool) for item in items):
        module.fail_json(msg=f"`{option}` has a boolean, {NEEDS_QUOTES}")
    # The command decides about an empty word.
    return ["" if item is None else str(item) for item in items]


def text_words(module: AnsibleModule, option: str, text: str) -> list[str]:
    """A text stays one word, because its commas join labels, and give all of its ports one protocol."""
    items = text.split(",")
    keys = [item.split("=")[0].strip() for item in items if "=" in item]
    if len(set(keys)) != 1:
        return [text]

    # No host has two values for one label, so `role=web,role=db` can only mean either of them.
    if len(keys) > 1:
        module.warn(f"`{option}` has several values for {keys[0]}, so a host needs only one of them; write them as a list")
    return items


def warn_of_lost_values(module: AnsibleModule) -> None:
    """Warns of each single value that reaches the command in another form than the task has written."""
    written = _load_params()

    for option, spec in module.argument_spec.items():
        if option not in written or spec["type"] == "list":
            continue
        if written[option] is None and option not in FREE_TEXTS:
            module.warn(f"`{option}` is null, so it counts as omitted; give it a value, or leave it out with `default(omit, true)`")
        elif isinstance(written[option], bool) and option in FREE_TEXTS:
            module.warn(f"`{option}` becomes the text {written[option]}, {NEEDS_QUOTES}")
