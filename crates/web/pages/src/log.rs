//! The output of one task on the page of a service or of a job's run.

use askama::filters::Safe;

use crate::data::Output;
use crate::format::bytes;
use crate::look::statement;
use crate::url;
use crate::words::Word;

pub(crate) struct Log {
    pub(crate) has_ended: bool,
    pub(crate) task: Word,
    /// The name and address of each stream, and whether it is shown.
    pub(crate) streams: [(&'static str, String, bool); 2],
    pub(crate) download: String,
    pub(crate) problem: String,
    pub(crate) cut: String,
    pub(crate) html: Safe<String>,
}

impl Log {
    /// The output of the task `id` on the page at `here`.
    pub(crate) fn new(task: Word, id: &str, output: &Output, has_ended: bool, here: &str) -> Self {
        let stream = |name| {
            (name, url::query(here, &[("task", id), ("log", name)]) + "#output", output.stream == name)
        };
        Self {
            has_ended,
            task,
            streams: ["stdout", "stderr"].map(stream),
            download: url::local(&output.download),
            problem: statement(&output.problem),
            cut: match output.skipped {
                0 => String::new(),
                skipped => {
                    format!("The first {} are not shown. Download the output to read them.", bytes(skipped))
                }
            },
            html: crate::task::log(output, has_ended),
        }
    }
}
