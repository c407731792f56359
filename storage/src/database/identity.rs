//! The rows that tell which format a database has, and to which cluster it belongs. A start reads them first, and refuses a database of a
//! newer version or of another cluster.

use crate::{
    database::{
        chunk,
        db::Db,
        layout::{Row, Tree},
    },
    error::Fatal,
    options::ClusterId,
};

/// Key of the format in `meta`. The encoding of this row never changes, so every version can read it.
const FORMAT_KEY: &[u8] = b"format";

/// Key of the cluster id in `meta`.
const CLUSTER_KEY: &[u8] = b"cluster";

/// The format of a database. Format 1 has only whole values in plain rows, 2 adds deltas, and 3 adds compressed rows. So a database of a
/// lower format is valid in this one too, and gets this number when it is opened.
pub(crate) const DATABASE_FORMAT: u32 = 3;

/// The row of the format.
pub(crate) fn format_row(format: u32) -> Row {
    let format = format.to_be_bytes();
    let value = [format, crc32fast::hash(&format).to_be_bytes()].concat();
    Row { tree: Tree::Meta, key: FORMAT_KEY.to_vec(), value: Some(value) }
}

/// The rows of a new database.
pub(crate) fn rows(cluster: Option<ClusterId>) -> Vec<Row> {
    let mut rows = vec![format_row(DATABASE_FORMAT)];
    if let Some(ClusterId(id)) = cluster {
        rows.extend(chunk::put_rows(Tree::Meta, CLUSTER_KEY, &id));
    }
    rows
}

/// Reads the format. `None` in a database that has no identity yet.
pub(crate) fn read_format(db: &Db) -> Result<Option<u32>, Fatal> {
    let Some(value) = db.get(Tree::Meta, FORMAT_KEY)? else { return Ok(None) };
    let damaged = || Fatal::Damaged("the row of the format is damaged".to_owned());
    let (format, sum) = value.split_first_chunk::<4>().ok_or_else(damaged)?;
    if sum != crc32fast::hash(format).to_be_bytes() {
        return Err(damaged());
    }
    Ok(Some(u32::from_be_bytes(*format)))
}

/// Reads the cluster id. `None` in a database that belongs to no cluster yet.
pub(crate) fn read_cluster(db: &Db) -> Result<Option<ClusterId>, Fatal> {
    let Some(id) = db.get_blob(Tree::Meta, CLUSTER_KEY)? else { return Ok(None) };
    let id = id.try_into().map_err(|_| Fatal::Damaged("the cluster id has the wrong length".to_owned()))?;
    Ok(Some(ClusterId(id)))
}
