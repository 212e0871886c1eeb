"""A Toil workflow of 20 jobs: one that fans out, 18 that each write a file to the job store, and one that sums the files."""

from toil.common import Toil
from toil.job import Job

SIZE = {"cores": 0.5, "memory": "300M", "disk": "10M"}


def square(job: Job, number: int) -> str:
    with job.fileStore.writeGlobalFileStream() as (stream, file_id):
        stream.write(str(number * number).encode())
    return file_id


def total(job: Job, file_ids: list[str]) -> int:
    result = 0
    for file_id in file_ids:
        with job.fileStore.readGlobalFileStream(file_id) as stream:
            result += int(stream.read())
    return result


def fan_out(job: Job) -> object:
    files = [job.addChildJobFn(square, number, **SIZE).rv() for number in range(1, 19)]
    return job.addFollowOnJobFn(total, files, **SIZE).rv()


if __name__ == "__main__":
    with Toil(Job.Runner.getDefaultArgumentParser().parse_args()) as toil:
        print(toil.start(Job.wrapJobFn(fan_out, **SIZE)))
