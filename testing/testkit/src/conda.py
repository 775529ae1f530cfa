"""Installs packages of conda-forge. The first argument is the directory, and the others name the packages."""

import asyncio
import os
import sys

from rattler import Platform, VirtualPackage, install, solve


async def main():
    packages = await solve(
        ["conda-forge"],
        sys.argv[2:],
        platforms=[Platform.current(), Platform("noarch")],
        virtual_packages=[found.into_generic() for found in VirtualPackage.detect()],
    )
    await install(packages, sys.argv[1])
    # The threads of the installer do not always survive the end of the interpreter.
    os._exit(0)


asyncio.run(main())
