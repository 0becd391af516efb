"""A mount has the rights of its token, also if root runs it. With --multi-user each caller has its own."""

import errno
import json
import os
import re
import resource
import subprocess

import pytest
from conftest import NUMBERS, on_a_folder, raises, shell, stopped, wait_until

# Ids without an account stand for the names that are their numbers.
FIRST_UID, TEAM = 410_000, 409_999
USERS_MAX = 256


def test_a_mount_has_the_rights_of_its_user(cluster, directory, fuse, tmp_path):
    ada, eve = [f"{name}-{os.path.basename(directory)}" for name in ("ada", "eve")]
    [cluster.run("user", "add", name) for name in (ada, eve)]
    (tmp_path / "token").write_text(cluster.json("token", "add", ada)["token"])
    cluster.run("chown", ada, directory)
    cluster.run("chmod", "755", directory)
    own, other = fuse("--token-file", tmp_path / "token"), fuse("--act-for", eve)
    shell(
        "mkdir d; echo a > d/open; echo b >> d/open; (umask 077; echo c > private); cp -a d e; mv e f; rm -r f",
        own.path,
    )
    assert (other / "d/open").read_text() == "a\nb\n" and (own / "private").read_text() == "c\n"
    assert [cluster.json("getfacl", f"{directory}/private")[it] for it in ("owner", "mode")] == [ada, 0o600]
    for call in (
        (other / "private").read_text,
        (other / "d/open").unlink,
        (other / "d/new").touch,
        lambda: (other / "d").chmod(0o777),
    ):
        with raises(errno.EACCES):
            call()


@on_a_folder
def test_links_lead_past_no_rights(cluster, directory, here, stored):
    eve = f"eve-{os.path.basename(directory)}"
    cluster.run("user", "add", eve)
    (here / "f").write_text("public")
    os.setxattr(here / "f", "user.origin", b"here")
    shell("ln f hard; ln -s f symbolic; chmod 600 f; rm f; umask 077; echo secret >f", here.path)
    cat = f"{cluster.program} --act-for {eve} cat {directory}"
    assert shell(f"{cat}/hard; {cat}/symbolic 2>/dev/null || printf ' denied'", here.path) == "public denied"
    assert (stored() / "hard").stat().st_mode & 0o044 and (here / "symbolic").read_text() == "secret\n"
    assert os.getxattr(here / "hard", "user.origin") == b"here"


@on_a_folder
def test_new_files_keep_their_mode_below_an_open_root(cluster, directory, fuse, tmp_path):
    (tmp_path / "store").mkdir()
    cluster.run("mount", "add", f"{directory}/m", tmp_path / "store")
    try:
        shell("umask 022; chmod 1777 m; mkdir m/d; echo a >m/d/f", fuse().path)
        assert [cluster.json("getfacl", f"{directory}/m/{it}")["mode"] for it in ("d", "d/f")] == [0o755, 0o644]
    finally:
        cluster.run("mount", "rm", f"{directory}/m")


def start(uid, script, folder):
    """For the kernel, every user is in the team."""
    command = ["bash", "-euo", "pipefail", "-c", f"cd {folder}; {script}"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.Popen(
        command, user=uid, group=TEAM, extra_groups=[], cwd="/", env={"PATH": "/usr/bin:/bin"}, text=True, **pipes
    )


def run(uid, script, folder, is_refused=False):
    process = start(uid, script, folder)
    said = process.communicate()[0]
    assert bool(process.returncode) == ("Permission denied" in said) == is_refused, (script, said)
    return said


def wait_for_audit(cluster, **fields):
    def lines():
        return (cluster.home / "audit.jsonl").read_text().split("\n")[:-1]

    wait_until(lambda: any({"interface": "mount", **fields}.items() <= json.loads(line).items() for line in lines()))


@pytest.fixture
def users(cluster):
    """Ada and Bo are in the team. For the cluster Eve is not, so only the master can refuse her."""
    uids = [FIRST_UID + next(NUMBERS) for _ in range(3)]
    for uid, group in zip(uids, [TEAM, TEAM, "guests"]):
        cluster.run("user", "add", f"{uid}", f"--groups={group}")
    return uids


@pytest.fixture
def shared(cluster, directory, fuse, tmp_path):
    """A mount whose token has no special right but to impersonate, and whose caches outlast the test."""
    service = f"host-{os.path.basename(directory)}"
    cluster.run("user", "add", service, "--impersonate")
    (tmp_path / "token").write_text(cluster.json("token", "add", service)["token"])
    cluster.run("chmod", "1777", directory)
    return fuse("--multi-user", "--token-file", tmp_path / "token", "--attribute-timeout=1h")


@on_a_folder
def test_files_belong_to_their_caller_whom_the_audit_log_names(cluster, directory, shared, users):
    ada, bo, eve = users
    run(
        ada,
        "umask 007; mkdir d; echo a >d/f; ln -s f d/l; cp -a d e; chmod 444 e/f; cp -p e/f d/g; cp -p e/f d/f; chmod 660 d/f",
        shared.path,
    )
    run(
        bo,
        "echo b >>d/l; ln d/f d/linked; git init -q r; cd r; echo >f; git add f; git -c user.name=b -c user.email=b commit -qm m",
        shared.path,
    )
    run(eve, "echo e >own", shared.path)
    for name, owner, group, mode in (
        ("d", ada, TEAM, 0o770),
        ("d/f", ada, TEAM, 0o660),
        ("d/linked", bo, TEAM, 0o660),
        ("own", eve, "guests", 0o644),
    ):
        found = cluster.json("getfacl", f"{directory}/{name}")
        assert [found["owner"], found["group"], found["mode"]] == [f"{owner}", f"{group}", mode]
    assert run(bo, "stat -c %u:%g d/f; cat d/f", shared.path) == f"{ada}:{TEAM}\na\nb\n"
    for uid in ada, bo:
        wait_for_audit(
            cluster,
            user=f"{uid}",
            by=f"host-{os.path.basename(directory)}",
            action="create",
            path=f"{directory}/d/f",
            result="Ok",
        )


@on_a_folder
def test_a_descriptor_does_not_follow_to_a_file_that_only_another_user_may_read(shared, there, users):
    ada, _, eve = users
    run(ada, ": >f", shared.path)
    with start(eve, "exec 3<f; echo open; read; head -c 9 <&3", shared.path) as reader:
        reader.stdout.readline()
        with start(ada, "exec 3<f; echo open; read; flock -s 3", shared.path) as locker:
            locker.stdout.readline()
            shell(f"umask 077; echo private >g; chown {ada} g; mv g f", there.path)
            locker.communicate("\n")
        assert run(ada, "cat f", shared.path) == "private\n"
        assert "private" not in reader.communicate("\n")[0]


def test_a_descriptor_does_not_follow_a_private_file_that_began_with_the_same_bytes(shared, there, users):
    ada, _, eve = users
    run(ada, ": >f", shared.path)
    with start(eve, "exec 3<f; echo open; read; head -c 9 <&3", shared.path) as reader:
        reader.stdout.readline()
        shell(f"umask 077; rm f; : >f; chown {ada} f", there.path)
        assert run(ada, "echo private >>f; cat f", shared.path) == "private\n"
        assert "private" not in reader.communicate("\n")[0]


def test_several_users_follow_the_appends_to_a_file(shared, there, users):
    ada, bo, _ = users
    run(ada, "echo a >log", shared.path)
    with start(bo, "exec 3<log; echo open; read; cat <&3", shared.path) as reader:
        reader.stdout.readline()
        run(ada, "cat log", shared.path)
        shell("echo b >>log", there.path)
        assert run(ada, "cat log", shared.path) == reader.communicate("\n")[0] == "a\nb\n"


def test_the_master_refuses_what_the_kernel_allows_and_another_user_has_cached(cluster, directory, shared, users):
    ada, bo, eve = users
    run(
        ada,
        "umask 007; mkdir d; mkdir -m 775 open; echo a | tee d/f closed held open/f; chmod 664 d/f open/f; head -c 9M /dev/zero >large",
        shared.path,
    )
    cluster.run("load", f"{directory}/large")
    holding = "umask 007; exec 3<held 4<large 5>new 6>>log 7>>open/f 8>>open/log; python3 -c 'import os; print(os.getxattr(4, \"user.citius.passthrough\"))'; read"
    with start(ada, holding, shared.path) as holder:
        assert holder.stdout.readline() == "b'1'\n"
        for script in "cat closed", "cat held", "head -c1 large", "cat new", "cat log", "ls d", "stat d/f", "cat d/f":
            run(ada, script, shared.path)
            # Root has the rights of the token.
            [run(uid, script, shared.path, is_refused=uid != bo) for uid in (eve, bo, eve, 0)]
        for script in (
            ": >>open/f",
            ": >open/f",
            "touch -c open/f",
            "rm open/f",
            "rm open/log",
            "mv open/f open/g",
            "mkdir open/d",
            ": >open/g",
        ):
            run(eve, script, shared.path, is_refused=True)
        assert run(eve, "cat open/f", shared.path) == "a\n"
    for action, name in ("open", "large"), ("open", "new"), ("list", "d"), ("stat", "d/f"), ("delete", "open/f"):
        wait_for_audit(cluster, user=f"{eve}", action=action, path=f"{directory}/{name}", result="PermissionDenied")


@on_a_folder
def test_an_unknown_user_gets_nothing_but_can_use_an_inherited_descriptor(cluster, shared):
    uid = FIRST_UID + next(NUMBERS)
    with open(shared / "f", "w") as file:
        subprocess.run(["cat"], input=b"passed", stdout=file, user=uid, check=True)
    run(uid, "cat f", shared.path, is_refused=True)
    assert f"cannot act for {uid}" in shared.log.read_text()
    cluster.run("user", "add", f"{uid}")
    wait_until(lambda: start(uid, "cat f", shared.path).communicate()[0] == "passed")
    cluster.run("user", "rm", f"{uid}")
    run(uid, "cat f", shared.path, is_refused=True)


def test_a_token_that_may_not_impersonate_shares_no_mount(cluster, tmp_path):
    command = [cluster.program, "fuse", tmp_path, "--multi-user", "--token-file", cluster.home / "client-token"]
    assert "client may not act for others" in subprocess.run(command, capture_output=True, text=True).stderr


@on_a_folder
def test_the_next_server_acts_for_the_same_users(cluster, directory, shared, there, users):
    ada, bo, eve = users
    run(ada, "umask 007; mkdir d; echo a >d/f", shared.path)
    with start(
        ada,
        "exec 3<d/f 4>>d/f 5>d/new; echo c >&5; flock -s 3; echo; read; echo b >&4; echo d >&5; cat <&3; flock -u 3",
        shared.path,
    ) as holder:
        assert holder.stdout.readline() == "\n"
        shared.kill_server()
        run(bo, "flock -sn d/f true", shared.path)
        run(eve, "cat d/f", shared.path, is_refused=True)
        shell("! flock -n d/f true", there.path)
        assert holder.communicate("\n")[0] == "a\nb\n" and holder.returncode == 0
    wait_until(lambda: subprocess.run(["flock", "-n", there / "d/f", "true"]).returncode == 0)
    assert shell("cat d/f d/new; stat -c %u d/new", there.path) == f"a\nb\nc\nd\n{ada}\n"


@on_a_folder
def test_idle_users_make_room_for_others(cluster, directory, fuse, users):
    cluster.run("chmod", "777", directory)
    mount = fuse("--multi-user")
    with start(users[0], "exec 3>f; echo; read; echo kept >&3; cat f", mount.path) as holder:
        assert holder.stdout.readline() == "\n"
        # The token of an administrator gets a connection for any name, though no rights.
        for uid in range(2 * FIRST_UID, 2 * FIRST_UID + USERS_MAX + 100):
            os.seteuid(uid)
            try:
                assert not os.access(mount.path, os.X_OK, effective_ids=True)
            finally:
                os.seteuid(0)
        wait_until(lambda: len(os.listdir(f"/proc/{mount.server()}/fd")) < USERS_MAX + 50)
        run(users[1], "ls", mount.path)
        assert holder.communicate("\n")[0] == "kept\n"


@pytest.mark.parametrize("store, is_multi_user", [("s3", False), ("folder", True)])
def test_acls_and_the_umask_work_as_on_tmpfs_and_agree_with_the_cluster(
    cluster, directory, fuse, public, users, is_multi_user
):
    ada, bo, eve = users
    cluster.run("chmod", "777", directory)
    mount = fuse("--multi-user" if is_multi_user else "--allow-other")
    shell("mkdir -m 777 model", public)
    script = f"""umask 077; mkdir d simple; echo a | tee plain named stripped narrowed
        setfacl -m u:{bo}:r,g:daemon:rw named stripped narrowed; setfacl -b stripped; chmod 610 narrowed
        setfacl -m u:{bo}:x,d:u:{bo}:rwx,d:o::r d; setfacl -dm g::rwx simple
        mkdir d/sub d/bare; setfacl -k d/bare; echo b | tee d/f d/sub/f d/bare/f simple/f
        cp plain d/copied; cp -p plain d/kept; ln named linked; ln plain d/linked; cp -a d e
        exec 3>d/open; getfacl d/open; echo c >&3; exec 3>&-
        getfacl $(find * | sort); ls -l | tail -n+2 | cut -c-11"""
    assert run(ada, script, mount.path) == run(ada, script, public / "model")
    for name in "named", "narrowed", "stripped", "d", "d/f", "d/sub", "d/copied", "simple/f":
        of_cluster = subprocess.check_output([cluster.program, "getfacl", f"{directory}/{name}"], text=True)
        assert entries(shell(f"getfacl {name}", mount.path)) == entries(of_cluster)
    run(bo, "cat named; echo more >>d/f", mount.path)
    for uid, refused in (bo, ": >>named"), (bo, "cat narrowed"), (eve, "cat named"):
        run(uid, refused, mount.path, is_refused=True)

    cluster.run("setfacl", "--force", "-m", f"user:{eve}:r,user:elsewhere:r", f"{directory}/named")
    wait_until(lambda: start(eve, "cat named", mount.path).communicate()[0] == "a\n")
    run(ada, f"setfacl -x u:{eve} named", mount.path)
    run(eve, "cat named", mount.path, is_refused=True)
    assert "user:elsewhere:r--" in subprocess.check_output(
        [cluster.program, "getfacl", f"{directory}/named"], text=True
    )


def entries(text):
    return [line.split()[0] for line in text.splitlines() if line and not line.startswith("#")]


@on_a_folder
def test_a_file_without_an_acl_is_checked_without_the_master(cluster, stored, shared, users):
    shell("mkdir d; touch d/f", stored())
    run(users[0], "stat d/f", shared.path)
    with stopped(int((cluster.home / "lock").read_text())):
        assert entries(run(users[0], "test -r d/f; getfacl d/f", shared.path)) == [
            "user::rw-",
            "group::r--",
            "other::r--",
        ]


@on_a_folder
def test_a_user_who_fills_the_spool_leaves_room_for_others_also_after_a_crash(cluster, directory, fuse, users):
    ada, bo, _ = users
    cluster.run("chmod", "1777", directory)
    shared = fuse("--multi-user", "--spool-size=16MiB")
    # A deleted file lives only in the spool.
    hold = "exec 3>{0}; rm {0}; head -c {1} /dev/zero >&3".format
    with start(ada, f"{hold('a', '7M')}; echo full; read", shared.path) as holder:
        assert holder.stdout.readline() == "full\n"
        report = lambda: subprocess.check_output([cluster.program, "user", "show", "--all"], text=True)  # noqa: E731
        wait_until(lambda: re.search(rf"uid {ada} at \S+ +spool-bytes +7.0 MiB +7.0 MiB +16 MiB", report()))
        for attempt in range(2):
            assert "No space left" in start(ada, hold("more", "1"), shared.path).communicate()[0]
            run(bo, hold("b", "1M"), shared.path)
            if attempt == 0:
                shared.kill_server()
        run(0, hold("r", "8M"), shared.path)
    assert f"uid {ada} uses {7 << 20} and may use {7 << 20}" in shared.log.read_text()


@on_a_folder
def test_a_user_with_many_drafts_leaves_descriptors_to_others(shared, users):
    ada, bo, _ = users
    resource.prlimit(shared.server(), resource.RLIMIT_NOFILE, (256, 256))
    # A byte at this offset needs a file in the spool.
    hold = "exec {fd}>$UID; rm $UID; dd if=/dev/zero bs=1 count=1 seek=2M conv=notrunc status=none >&$fd"
    with start(ada, f"while {hold}; do :; done; read", shared.path) as holder:
        assert "No space left" in holder.stdout.readline()
        run(bo, hold, shared.path)
    assert f"128 files open (uid {ada} uses 56 and may use 56)" in shared.log.read_text()
