"""Steps that reserve resources, manage persistent volumes and launch tasks on one offer."""

from collections.abc import Iterable, Mapping

from proffer.common.v1 import common_pb2 as common
from proffer.scheduler.v1 import scheduler_pb2 as pb

from .model import MIB, Offer, TaskSpec


class Plan:
    """Steps for `Scheduler.accept`. Each can use what the earlier ones produced. Sizes are MiB; volumes are ROLE/NAME."""

    def __init__(self, offer: Offer) -> None:
        self.offer = offer
        self.operations: list[pb.Operation] = []

    def reserve(
        self, resources: Iterable[common.Resource], labels: Mapping[str, str] | None = None
    ) -> list[common.Resource]:
        """Reserves offered resources, such as a spec's, for the offer's role. Returns them as reserved, for `launch`."""
        step = common.Conversion.Reserve(resources=resources, labels=labels)
        self._convert(common.Conversion(reserve=step))
        for resource in step.resources:
            resource.attribution.reservation.append(self.offer.role)
            resource.attribution.dynamic.add(labels=labels)
        return list(step.resources)

    def unreserve(self, resources: Iterable[common.Resource]) -> None:
        """Releases resources from `Offer.reserved`."""
        self._convert(common.Conversion(unreserve=common.Conversion.Unreserve(resources=resources)))

    def create_volume(
        self,
        name: str,
        size: float,
        *,
        shared: bool = False,
        labels: Mapping[str, str] | None = None,
        space: common.Resource | None = None,
    ) -> None:
        """Creates a volume from the `disk` resource `space`, by default from unreserved space on the agent's main disk."""
        volume = common.NewVolume(name=name, bytes=round(size * MIB), shared=shared, labels=labels)
        step = common.Conversion.Create(volume=volume)
        if space is not None and space.HasField("attribution"):
            getattr(step, "from").CopyFrom(space.attribution)
        self._convert(common.Conversion(create=step))

    def grow_volume(self, name: str, size: float) -> None:
        """Grows an offered volume to `size`."""
        self._convert(common.Conversion(grow=common.Conversion.Grow(name=name, bytes=round(size * MIB))))

    def destroy_volume(self, name: str) -> None:
        """Deletes an offered volume and its data."""
        self._convert(common.Conversion(destroy=common.Conversion.Destroy(name=name)))

    def launch(self, task_id: str, spec: TaskSpec, resources: Iterable[common.Resource] | None = None) -> None:
        """Launches a task, on `resources` instead of the spec's if given. A labelled reservation must be named so."""
        operation = pb.Operation(launch=pb.Launch(spec=spec, tasks=[common.TaskLaunch(task_id=task_id)]))
        if resources is not None:
            del operation.launch.spec.resources[:]
            operation.launch.spec.resources.extend(resources)
        self.operations.append(operation)

    def _convert(self, conversion: common.Conversion) -> None:
        self.operations.append(pb.Operation(convert=conversion))
