"""A mount has the rights of its token, also if root runs it."""

import errno
import os

from conftest import raises, shell


def test_a_mount_has_the_rights_of_its_user(cluster, directory, fuse, tmp_path):
    ada, eve = [f"{name}-{os.path.basename(directory)}" for name in ("ada", "eve")]
    [cluster.run("user", "add", name) for name in (ada, eve)]
    (tmp_path / "token").write_text(cluster.json("token", "add", ada)["token"])
    cluster.run("chown", ada, directory)
    cluster.run("chmod", "755", directory)
    own, other = fuse("--token-file", tmp_path / "token"), fuse("--act-for", eve)
    shell("mkdir d; echo a > d/open; echo b >> d/open; (umask 077; echo c > private); cp -a d e; mv e f; rm -r f", own.path)
    assert (other / "d/open").read_text() == "a\nb\n" and (own / "private").read_text() == "c\n"
    assert [cluster.json("getfacl", f"{directory}/private")[it] for it in ("owner", "mode")] == [ada, 0o600]
    for call in (other / "private").read_text, (other / "d/open").unlink, (other / "d/new").touch, lambda: (other / "d").chmod(0o777):
        with raises(errno.EACCES):
            call()
