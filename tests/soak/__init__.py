"""The soak test. README.md says what it checks. The modules, in reading order:

- `content`, `ledger`, `stalls`, `trends`: the judges, which do no I/O;
- `journal`: retries and times each operation, and collects the violations;
- `site`: the origins, the cache and its fronts;
- `protocols`, `keys`, `models`, `checkpoints`: the clients;
- `schedule`, `faults`: which fault comes next, and how it is injected;
- `usage`, `monitor`, `logs`: samples of the processes, and their log events;
- `emptying`, `summary`, `__main__`: the end of a run, and its order.
"""
