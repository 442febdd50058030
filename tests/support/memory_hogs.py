"""Programs that allocate without end."""

GROW = "kept = []\nwhile True: kept.append(bytearray(b'x') * (4 << 20))\n"
POPULATE = "mmap.mmap(-1, {}, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE)"
FILL_TMP = "for n in range(4): open(f'/tmp/{n}', 'wb').write(bytes(60 << 20))\n"
MALLOC = """#include <stdlib.h>
#include <string.h>
char *volatile p;
int main(void) { for (;;) memset(p = malloc(16 << 20), 1, 16 << 20); }
"""
HOGS = {
    "mmap": (
        "python",
        f"import mmap\nkept = []\nwhile True: kept.append({POPULATE.format(4 << 20)})",
    ),
    "one mmap": ("python", f"import mmap\n{POPULATE.format(2560 << 20)}"),
    "bytearray": ("python", GROW),
    "forks": ("python", f"import os\nfor _ in range(5): os.fork()\n{GROW}"),
    "files": ("python", FILL_TMP + GROW),
    "files and forks": ("python", f"{FILL_TMP}import os\nfor _ in range(5): os.fork()\n{GROW}"),
    "malloc": ("cpp", MALLOC.replace("malloc(", "(char *) malloc(")),
}
"""The language and the source of each program, by name."""
