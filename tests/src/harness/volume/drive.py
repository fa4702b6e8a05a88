"""A drive with faults: serves IMAGE as the file MOUNT/image by FUSE, for a loop device.

Usage: drive.py IMAGE MOUNT SWITCHES. While SWITCHES/rejects exists, writes fail. Each flush takes the seconds in
SWITCHES/flush. The first write that contains the text in SWITCHES/once fails, and removes that file.
It goes into the background once it is mounted, and ends after the last use of that mount.
"""
import errno
import os
import stat
import sys
from pathlib import Path

import pyfuse3
import trio

IMAGE_INODE = pyfuse3.ROOT_INODE + 1
image, mount, switches = os.open(sys.argv[1], os.O_RDWR), sys.argv[2], Path(sys.argv[3])


def flush_seconds():
    try:
        return float((switches / "flush").read_text())
    except (OSError, ValueError):
        return 0


def rejects_once(data):
    try:
        text = (switches / "once").read_bytes()
        if text and text in data:
            (switches / "once").unlink()
            return True
    except FileNotFoundError:
        pass
    return False


class Drive(pyfuse3.Operations):
    async def getattr(self, inode, ctx=None):
        found = pyfuse3.EntryAttributes()
        found.st_ino, found.st_size = inode, os.fstat(image).st_size
        found.st_mode = 0o700 | (stat.S_IFREG if inode == IMAGE_INODE else stat.S_IFDIR)
        return found

    async def lookup(self, parent, name, ctx):
        return await self.getattr(IMAGE_INODE)

    async def open(self, inode, flags, ctx):
        return pyfuse3.FileInfo(fh=inode, direct_io=True)

    async def read(self, handle, offset, length):
        return os.pread(image, length, offset)

    async def write(self, handle, offset, data):
        if (switches / "rejects").exists() or rejects_once(data):
            raise pyfuse3.FUSEError(errno.EIO)
        return os.pwrite(image, data, offset)

    async def fsync(self, handle, datasync):
        began = trio.current_time()
        while trio.current_time() - began < flush_seconds():
            await trio.sleep(0.02)


pyfuse3.init(Drive(), mount, {"allow_other"})
if os.fork() == 0:
    trio.run(pyfuse3.main)
