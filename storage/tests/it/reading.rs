//! Which reads need the disk.

use std::sync::Arc;

use appliance_storage::{Key, Reader};

use crate::support::{Fixture, put_command};

/// Each read from the disk makes a new copy of the value.
fn is_in_memory(reader: &Reader, key: &Key) -> bool {
    let [first, second] = [(); 2].map(|()| reader.get(key).unwrap().unwrap().value);

    Arc::ptr_eq(&first, &second)
}

#[test]
fn kept_record_is_read_from_the_disk_once_after_a_start_or_after_many_writes() {
    let mut fixture = Fixture::new();
    let key = Key::from("credential");
    fixture.apply(put_command("credential", "secret"));
    fixture.reopen();

    for round in 0..2 {
        let reader = fixture.reader();
        assert!(!is_in_memory(&reader, &key));

        assert_eq!(&*reader.get_and_keep(&key).unwrap().unwrap().value, b"secret");
        assert!(is_in_memory(&reader, &key));

        fixture.apply(put_command("fills the cache", vec![round; 1_999]));
    }
}
