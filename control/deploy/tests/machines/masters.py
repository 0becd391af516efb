"""A client that knows all masters of a cluster."""

import json

from commands import Client, wait_until


class MastersClient(Client):
    def __init__(self, machines, token, folder):
        super().__init__(machines[0].address, token, folder)
        self.machines = {f"{machine.address}:7700": machine for machine in machines}
        self.command[self.command.index("--master") + 1] = ",".join(self.machines)

    def masters(self):
        return [json.loads(line) for line in self("--json", "masters", "ls").splitlines()]

    def leader(self):
        return next(self.machines[master["address"]] for master in self.masters() if master["role"] == "leader")

    def wait_for_masters(self):
        """Waits until exactly these machines vote, and returns their ids by address."""

        def voters():
            ids = {
                master["address"]: master["id"] for master in self.masters() if master["role"] in ("leader", "follower")
            }
            return ids.keys() == self.machines.keys() and ids

        return wait_until(voters)

    def mark(self):
        """Leaves a mark that only the Raft log holds. Files would not do: a second cluster finds them in the under-store."""
        self("user", "add", "marker")

    def has_mark(self):
        return "marker" in self("user", "ls")
