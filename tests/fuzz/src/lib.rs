//! What the fuzz targets share.

mod heap;
mod json;

pub use heap::bounded;
pub use json::mutate_json;
