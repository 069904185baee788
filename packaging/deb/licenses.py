"""Print the Debian copyright file: totemd's license (the argument), then those of the bundled libraries."""

import platform
import sys
import sysconfig
from importlib.metadata import distribution, distributions
from pathlib import Path

print(Path(sys.argv[1]).read_text())
print("The Python libraries in /usr/lib/totemd are third-party software. Their license texts are in *.dist-info:\n")
for library in sorted(distributions(), key=lambda one: one.name.lower()):
    if library.name != "totemd":
        said = library.metadata.get_all("License-Expression") or library.metadata.get_all("License") or ["see there"]
        print(f"  {library.name} {library.version}: {said[0]}")
standard = Path(sysconfig.get_path("stdlib"))
print(f"\nPython {platform.python_version()} is bundled too. Its license is LICENSE.txt in lib/{standard.name}.")
print("It comes with these shared libraries, under the licenses of their own projects:\n")
for shared in sorted(standard.parent.glob("*.so*")):
    print(f"  {shared.name}")
print("\nOn Debian the text of the Apache License 2.0 is in /usr/share/common-licenses/Apache-2.0.")
mypyc = Path(str(distribution("totemd").locate_file("totemd/mypyc-LICENSE.txt")))
if mypyc.exists():
    print("\nCompiled modules of totemd contain the runtime of mypyc, which has this license:\n")
    print(mypyc.read_text())
