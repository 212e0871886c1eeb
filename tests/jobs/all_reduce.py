"""Sums the ranks of a gang, plus one each. The first attempt then waits to be killed."""

import os
import signal

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
value = torch.tensor([dist.get_rank() + 1])
dist.all_reduce(value)
print(f"sum {value.item()}", flush=True)
if os.environ["PROFFER_ATTEMPT"] == "1":
    signal.pause()
dist.destroy_process_group()
