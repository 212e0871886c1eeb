//! The clusters that a user has logged in to, in `$XDG_CONFIG_HOME/proffer/contexts.toml`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

use proffer_client::credentials::{self, Credentials, TOKEN_VARIABLE};
use serde::{Deserialize, Serialize};

use crate::fail::{Code, Failure};
use crate::render::text::clean;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) masters: Vec<String>,
    pub(crate) account: String,
    /// `None` for an insecure cluster.
    pub(crate) token: Option<String>,
    /// The token is from an identity provider, so it ends soon, and is easy to replace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_session: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Contexts {
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.trim().is_empty())
}

fn path() -> Option<PathBuf> {
    let base = variable("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(variable("HOME")?).join(".config")));
    Some(base?.join("proffer/contexts.toml"))
}

impl Context {
    /// Makes its token that of this process.
    pub(crate) fn authenticate(&self) -> Result<(), Failure> {
        let parsed = self.token.as_deref().map(Credentials::token).transpose();
        credentials::set(parsed.map_err(|why| {
            Failure::new(Code::Usage, format!("the token is not valid: {why}"))
                .next("run `proffer login` with a token from `proffer auth token create`")
        })?);
        Ok(())
    }
}

impl Contexts {
    pub(crate) fn load() -> Result<Self, Failure> {
        // After `su`, the variables may still name another user's directory.
        let Some((path, meta)) = path().and_then(|path| fs::metadata(&path).ok().map(|meta| (path, meta)))
        else {
            return Ok(Self::default());
        };
        let failed = |why: String| {
            Failure::new(Code::Failed, format!("cannot read {}: {why}", path.display()))
                .next("correct or delete it, and run `proffer login` again")
        };
        if meta.mode() & 0o077 != 0 {
            crate::render::warn(&format!(
                "other users can read the tokens in {0}: run `chmod 600 {0}`",
                path.display()
            ));
        }
        let text = fs::read_to_string(&path).map_err(|error| failed(error.to_string()))?;
        // The parser's message can quote a token.
        toml::from_str(&text).map_err(|error| {
            failed(format!(
                "line {} is not valid",
                text.bytes().take(error.span().unwrap_or_default().start).filter(|it| *it == b'\n').count()
                    + 1
            ))
        })
    }

    /// Replaces the file atomically, under a lock. A temporary file has the mode 600.
    pub(crate) fn edit(edit: impl FnOnce(&mut Self) -> Result<(), Failure>) -> Result<(), Failure> {
        let path = path().ok_or_else(|| {
            Failure::new(Code::Usage, "there is no place for contexts").next("set HOME or XDG_CONFIG_HOME")
        })?;
        let failed = |error: std::io::Error| {
            Failure::new(Code::Failed, format!("cannot write {}: {error}", path.display()))
        };
        let dir = path.parent().expect("it has two components");
        let lock = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .and_then(|()| File::open(dir))
            .map_err(failed)?;
        // NFS cannot lock a directory.
        _ = lock.lock();
        let mut all = Self::load()?;
        edit(&mut all)?;
        let write = || {
            let mut file = tempfile::NamedTempFile::new_in(dir)?;
            file.write_all(toml::to_string(&all).map_err(|_| ErrorKind::InvalidData)?.as_bytes())?;
            file.as_file().sync_all()?;
            Ok(file.persist(&path).map(drop)?)
        };
        write().map_err(failed)
    }

    pub(crate) fn selected(&self) -> Option<String> {
        variable("PROFFER_CONTEXT").or_else(|| self.current.clone())
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            Failure::new(Code::NotFound, format!("there is no context `{}`", clean(name)))
                .next("`proffer context list` shows them, and `proffer login` adds one")
        })
    }
}

/// Returns the selected context and takes its token, unless other masters are `named`.
pub(crate) fn activate(named: Option<&[String]>) -> Result<Option<(String, Context)>, Failure> {
    let has_token = variable(TOKEN_VARIABLE).is_some();
    if has_token && named.is_some() {
        return Ok(None);
    }
    let all = Contexts::load()?;
    let Some(name) = all.selected() else { return Ok(None) };
    let context = all.get(&name)?.clone();
    if named.is_some_and(|named| !named.iter().any(|it| context.masters.contains(it))) {
        return Ok(None);
    }
    if !has_token {
        context.authenticate()?;
    }
    Ok(Some((name, context)))
}
