"""An S3 server on the lab's client: SeaweedFS, whose program is in WHARFIE_WEED."""

import json
import os
import subprocess
from typing import Self

from tests.lab import Lab, eventually, run

PASSWORD = "correct horse battery staple"
# The parts of a server talk through sockets in /tmp, whose names are the same in every lab.
# So the directory $1 takes the place of /tmp. The program $0 is opened first, as it may lie there.
WITH_OWN_TMP = 'exec 3<"$0" && mount -n --bind "$1" /tmp && shift && exec /proc/self/fd/3 "$@"'


class Storage:
    credentials = ("AWS_ACCESS_KEY_ID=shop", "AWS_SECRET_ACCESS_KEY=not-a-real-secret")
    environment = (*credentials, f"RESTIC_PASSWORD={PASSWORD}")

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.directory = lab.directory / "s3"
        devices = json.loads(
            run(lab.command("exec", "c1", "--", "ip", "-json", "-4", "address", "show", "scope", "global"))
        )
        self.address = next(info["local"] for device in devices for info in device["addr_info"] if "local" in info)
        self.repository = f"s3:http://{self.address}:8333/shop"
        self.server: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.directory.mkdir()
        key, secret = (pair.partition("=")[2] for pair in self.credentials)
        user = {"name": "shop", "credentials": [{"accessKey": key, "secretKey": secret}], "actions": ["Admin"]}
        (self.directory / "users.json").write_text(json.dumps({"identities": [user]}))
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        weed = ["unshare", "--mount", "sh", "-c", WITH_OWN_TMP, os.environ["WHARFIE_WEED"], str(self.directory)]
        options = ["-dir=/tmp", f"-ip={self.address}", "-volume.max=100", "-master.volumeSizeLimitMB=100"]
        s3 = ["-s3", "-s3.config=/tmp/users.json"]
        command = self.lab.command("exec", "c1", "--", *weed, "server", *options, *s3)
        self.server = subprocess.Popen(
            command, cwd=self.directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        # It takes requests before it can store anything.
        upload = ["curl", "-fsS", "-m", "5", "-F", f"file=@{__file__}", f"http://{self.address}:8888/ready"]
        eventually(lambda: run(self.lab.command("exec", "c1", "--", *upload)))
        eventually(lambda: run(self.lab.command("exec", "c1", "--", "curl", "-sS", f"http://{self.address}:8333")))

    def stop(self) -> None:
        if self.server:
            self.server.terminate()
            self.server.wait()
        self.server = None

    def uploads(self) -> int:
        """Grows with each object that is stored."""
        return sum(file.stat().st_size for file in self.directory.glob("shop*.dat"))

    def restic(self, *arguments: str) -> str:
        restic = ["env", *self.environment, "restic", "--no-cache", "--repo", self.repository, *arguments]
        return run(self.lab.command("exec", "c1", "--", *restic))
