name: Hardware report
description: Tell us how Ringo did on your GPUs or RDMA NICs, whether or not it worked.
title: "Hardware report: "
labels: [hardware]
body:
  - type: markdown
    attributes:
      value: |
        Ringo has been tested only on emulated hardware, so a report without problems helps too.
        Run `ringo doctor --full` under the launcher of your jobs. If you have nccl-tests, add
        `--nccl-tests` with `all_reduce_perf` or its output. docs/guides/doctor.md has the details.
  - type: textarea
    id: report
    attributes:
      label: ringo-doctor.json
      description: >-
        Drag the file here, with ringo-doctor.svg if there is one. With `--full`, it has no host names, user
        names, addresses or UUIDs. The printed text does, so do not paste that.
    validations:
      required: true
  - type: input
    id: system
    attributes:
      label: System
      description: The server model or cloud instance type, and any container runtime.
  - type: textarea
    id: details
    attributes:
      label: Anything else
      description: For example, whether NCCL works there, and the Xid lines of `dmesg`.
