"""Trains a small model up to a given step, starting from the newest checkpoint if there is one."""

import argparse
from typing import Any

import torch
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict

from infinicache.checkpoint import Run

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("path", help="directory of the checkpoints, as BUCKET/PREFIX")
parser.add_argument("last_step", type=int, help="step at which to stop")
arguments = parser.parse_args()

torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(256, 1024), torch.nn.ReLU(), torch.nn.Linear(1024, 256))
optimizer = torch.optim.Adam(model.parameters())


def current_state() -> dict[str, Any]:
    model_state, optimizer_state = get_state_dict(model, optimizer)
    return {"model": model_state, "optimizer": optimizer_state}


run = Run(arguments.path, keep=2)
# `latest` skips a save that was interrupted, so the job may be killed at any time.
step = run.latest() or 0
if step:
    state = current_state()
    dcp.load(state, storage_reader=run.reader(step))
    set_state_dict(model, optimizer, model_state_dict=state["model"], optim_state_dict=state["optimizer"])
print(f"starting at step {step}")

while step < arguments.last_step:
    step += 1
    # The batch depends only on the step, so a resumed job sees the same data as an uninterrupted one.
    torch.manual_seed(step)
    batch = torch.randn(8, 256)
    torch.nn.functional.mse_loss(model(batch), batch).backward()
    optimizer.step()
    optimizer.zero_grad()

    if step % 10 == 0 or step == arguments.last_step:
        # This returns when the cache has the checkpoint. The upload to the origin continues in the background.
        dcp.save(current_state(), storage_writer=run.writer(step))
        print(f"saved step {step}")
