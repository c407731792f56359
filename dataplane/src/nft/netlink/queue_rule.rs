//! Writes the rule of `Expr::Hold`, which queues DNS responses for the node.
//!
//! Some kernels lack the statement `queue`, but have the target `NFQUEUE` of iptables, which nft cannot write. So the node writes
//! both forms by netlink.

use std::sync::OnceLock;

use appliance_host::netlink::wire::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, Writer};
use appliance_host::nf_tables::{CHAIN_NAME, INET, NEW_RULE, RULE_CHAIN, RULE_EXPRESSIONS, SUBSYSTEM};

use crate::nft::netlink::elements::{BATCH_BEGIN, BATCH_END, Batch};
use crate::nft::netlink::handles::{EXPRESSION_DATA, EXPRESSION_NAME};
use crate::nft::netlink::{NEW_TABLE, Netlink, NetlinkError, RULE_USER_DATA, TABLE_NAME};
use crate::nft::ruleset::DNS_QUEUE;

// Constants of the kernel, from `nf_tables.h` and `nf_tables_compat.h`.
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
const LIST_ELEMENT: u16 = 1;
const QUEUE_NUMBER: u16 = 1;
const QUEUE_FLAGS: u16 = 3;
const TARGET_NAME: u16 = 1;
const TARGET_REVISION: u16 = 2;
const TARGET_INFO: u16 = 3;

/// In both forms: a packet passes if no process reads the queue.
const BYPASS: u16 = 1;

/// The table and the chain of a transaction that is never committed.
const PROBE: &str = "appliance-probe";

/// The two ways to write the rule: with the statement `queue`, or with the target `NFQUEUE`.
#[derive(Clone, Copy)]
enum Form {
    Statement,
    Target,
}

/// Whether the kernel can hold packets for this process.
pub fn is_supported() -> bool {
    form().is_some()
}

/// The form that the kernel accepts. The first call loads its modules.
fn form() -> Option<Form> {
    static FORM: OnceLock<Option<Form>> = OnceLock::new();
    *FORM.get_or_init(|| {
        let netlink = Netlink::open().ok()?;
        [Form::Statement, Form::Target]
            .into_iter()
            .find(|form| netlink.commit(|first| probe(*form, first)).is_ok())
    })
}

impl Netlink {
    /// Adds the rule to an empty chain.
    pub(crate) fn add_queue_rule(&self, table: &str, chain: &str, comment: &str) -> Result<(), NetlinkError> {
        let form = form().unwrap_or(Form::Statement);
        self.commit(|first| {
            let mut writer = Writer::default();
            batch_message(&mut writer, BATCH_BEGIN, first);
            rule(&mut writer, first + 1, form, table, chain, comment);
            batch_message(&mut writer, BATCH_END, first + 1);
            Batch { bytes: writer.bytes().to_vec(), first, last: first + 1, sets: Vec::new() }
        })
    }
}

/// A batch that tries one form in a new table. It has no end message, so the kernel checks it and then discards it.
fn probe(form: Form, first: u32) -> Batch {
    let mut writer = Writer::default();
    batch_message(&mut writer, BATCH_BEGIN, first);
    for (kind, sequence) in [(NEW_TABLE, first + 1), (NEW_CHAIN, first + 2)] {
        let message = writer.message(kind, NLM_F_REQUEST | NLM_F_CREATE, sequence);
        writer.nfgen(INET, 0);
        writer.text(TABLE_NAME, PROBE);
        if kind == NEW_CHAIN {
            writer.text(CHAIN_NAME, PROBE);
        }
        writer.end_message(message);
    }
    rule(&mut writer, first + 3, form, PROBE, PROBE, PROBE);
    Batch { bytes: writer.bytes().to_vec(), first, last: first + 3, sets: Vec::new() }
}

fn batch_message(writer: &mut Writer, kind: u16, sequence: u32) {
    let message = writer.message(kind, NLM_F_REQUEST, sequence);
    writer.nfgen(0, SUBSYSTEM);
    writer.end_message(message);
}

fn rule(writer: &mut Writer, sequence: u32, form: Form, table: &str, chain: &str, comment: &str) {
    let message = writer.message(NEW_RULE, NLM_F_REQUEST | NLM_F_CREATE | NLM_F_ACK, sequence);
    writer.nfgen(INET, 0);
    writer.text(TABLE_NAME, table);
    writer.text(RULE_CHAIN, chain);
    let expressions = writer.nest(RULE_EXPRESSIONS);
    let element = writer.nest(LIST_ELEMENT);
    expression(writer, form);
    writer.end(element);
    writer.end(expressions);
    // The type of a comment is 0, and its length includes the final zero.
    writer.attribute(RULE_USER_DATA, &[&[0, comment.len() as u8 + 1], comment.as_bytes(), &[0]].concat());
    writer.end_message(message);
}

fn expression(writer: &mut Writer, form: Form) {
    match form {
        Form::Statement => {
            writer.text(EXPRESSION_NAME, "queue");
            let data = writer.nest(EXPRESSION_DATA);
            writer.attribute(QUEUE_NUMBER, &DNS_QUEUE.to_be_bytes());
            writer.attribute(QUEUE_FLAGS, &BYPASS.to_be_bytes());
            writer.end(data);
        }
        Form::Target => {
            writer.text(EXPRESSION_NAME, "target");
            let data = writer.nest(EXPRESSION_DATA);
            writer.text(TARGET_NAME, "NFQUEUE");
            writer.attribute(TARGET_REVISION, &3_u32.to_be_bytes());
            // `struct xt_NFQ_info_v3`: the first queue, the number of queues, the flags, and padding.
            writer.attribute(TARGET_INFO, &[DNS_QUEUE, 1, BYPASS, 0].map(u16::to_ne_bytes).concat());
            writer.end(data);
        }
    }
}
