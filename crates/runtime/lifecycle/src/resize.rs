//! Gives containers other limits. A memory limit below what is in use is reached in time.

use proffer_types::LaunchId;

use crate::timers::Timer;
use crate::{Effect, Node, Size};

/// The pause before the next try, while the kernel takes back cache and when there is nothing to take back.
const SHRINKING_MS: u64 = 100;
const STUCK_MS: u64 = 2_000;

impl Node {
    pub(crate) fn on_resize(&mut self, id: LaunchId, size: Size) {
        let Some(launch) = self.launches.get_mut(&id).filter(|launch| launch.is_open()) else { return };
        (launch.memory_bytes, launch.resize_to) = (size.memory_bytes, Some(size));
        self.go_on_resizing(id);
    }

    pub(crate) fn go_on_resizing(&mut self, id: LaunchId) {
        let launch = self.launches.get_mut(&id).filter(|launch| launch.is_open());
        if let Some(size) = launch.and_then(|launch| launch.resize_to.take()) {
            self.effects.push(Effect::Resize { launch: id, size });
        }
    }

    pub(crate) fn on_not_resized(&mut self, id: LaunchId, size: Size, is_shrinking: bool) {
        let Some(launch) = self.launches.get_mut(&id) else { return };
        launch.resize_to = Some(size);
        self.arm(Timer::Resize(id), if is_shrinking { SHRINKING_MS } else { STUCK_MS });
    }
}
