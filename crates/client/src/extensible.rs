//! Where the SDK takes and returns the types of [`proffer_types::extensible`].

use std::sync::Arc;

use proffer_types::TaskLaunch;

use crate::{Launch, Member, TaskDefinition, TaskStatus, TaskView};

impl Launch {
    /// Tasks that share one definition.
    ///
    /// ```no_run
    /// # use proffer_client::{Handle, Launch, Offer, TaskDefinition};
    /// # use proffer_types::{Resources, TaskLaunch};
    /// # async fn example(handle: Handle, offer: Offer, task: TaskLaunch) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut redis = TaskDefinition::new(vec!["redis-server".into()], Resources::parse("cpus:1;mem:1GiB")?);
    /// redis.container.image = "redis:7.2".into();
    /// handle.launch(&offer, Launch::new(redis, vec![task]), None).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn new(definition: TaskDefinition, tasks: Vec<TaskLaunch>) -> Self {
        Self { spec: Arc::new(definition.into()), tasks }
    }
}

impl Member {
    /// One task for [`Handle::launch_group`](crate::Handle::launch_group).
    pub fn new(definition: TaskDefinition, task: TaskLaunch) -> Self {
        Self { spec: Arc::new(definition.into()), task }
    }
}

impl TaskView {
    /// Its status, with check results and preemption as fields.
    pub fn task_status(&self) -> TaskStatus {
        self.status.clone().into()
    }
}
