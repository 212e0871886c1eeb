//! Completes a spec's edits with what only the driver's files can tell. Blocks.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use elf::ElfStream;
use elf::abi::{DT_SONAME, SHT_DYNAMIC};
use elf::endian::NativeEndian;
use elf::file::Class;
use proffer_containerizer::RootLink;

use super::cdi::Described;
use crate::core::{DeviceMount, Edits};

/// Takes the devices of one spec.
pub(super) fn inspect(mut devices: Vec<Described>) -> Vec<Described> {
    let mut common = None;
    for device in &mut devices {
        device.common = common.get_or_insert_with(|| device.common.clone().map(completed)).clone();
        device.own = device.own.clone().map(completed);
    }
    devices
}

fn completed(edits: Arc<Edits>) -> Arc<Edits> {
    let mut edits = Arc::unwrap_or_clone(edits);
    edits.mounts.retain(|mount| !is_optional(&mount.source) || mount.source.exists());
    for DeviceMount { source, target, .. } in &edits.mounts {
        let is_searched = edits.library_dirs.iter().any(|dir| target.parent() == Some(Path::new(dir)));
        let Some((class, soname)) = is_searched.then(|| library(source)).flatten() else { continue };
        // NVIDIA's toolkit left these links to ldconfig before 1.18.
        if let Some(path) = soname.map(|name| target.with_file_name(name))
            && edits.mounts.iter().all(|it| it.target != path)
            && edits.links.iter().all(|it| it.path != path)
        {
            edits.links.push(RootLink { path, target: target.clone() });
        }
        edits.libraries.extend((class == Class::ELF64).then(|| target.clone()));
    }
    Arc::new(edits)
}

/// The sockets of a driver's daemons exist only while those run.
fn is_optional(path: &Path) -> bool {
    path.ends_with("socket")
        || path.ends_with("nvidia-mps")
        || path.extension().is_some_and(|it| it == "sock")
}

/// The class and the SONAME of a shared library.
fn library(path: &Path) -> Option<(Class, Option<String>)> {
    let file = path.is_file().then(|| File::open(path))?.ok()?;
    let mut elf = ElfStream::<NativeEndian, _>::open_stream(file).ok()?;
    let sections = elf.section_headers();
    let strings = *sections.get(sections.iter().find(|it| it.sh_type == SHT_DYNAMIC)?.sh_link as usize)?;
    let (class, entry) = (elf.ehdr.class, elf.dynamic().ok()??.iter().find(|it| it.d_tag == DT_SONAME));
    let strings = elf.section_data_as_strtab(&strings).ok()?;
    let soname = entry.and_then(|it| strings.get(it.d_val() as usize).ok());
    Some((
        class,
        soname.filter(|it| Path::new(it).file_name().is_some_and(|name| name == *it)).map(str::to_owned),
    ))
}
