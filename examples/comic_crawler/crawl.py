"""Crawl a comic: each step is a script that Accord runs, and whose output it checks.

python crawl.py [ADDRESS OF ACCORD] [ADDRESS FOR THE SITE THAT IS CRAWLED]

It ends with 77 where tasks may not use the network there.
"""

import json
import os
import pathlib
import sys
import urllib.error
import urllib.parse
import urllib.request

from comic_site import COMIC, Site

FOLDER = pathlib.Path(__file__).parent
SKIPPED = 77

A_COMIC = {"type": "url", "pattern": ".*/comics/.+"}
EPISODES = {
    "type": "json",
    "schema": {
        "type": "array",
        "minItems": 1,
        "items": {"type": "object", "required": ["title", "url"]},
    },
}
IMAGES = {"type": "sequence", "pattern": r"(?m)^page(\d+) http", "start": 1}


def ask(address, fields=None):
    """What Accord answers, to a form with these fields if there are any."""
    data = urllib.parse.urlencode(fields).encode() if fields else None
    request = urllib.request.Request(address, data)
    if "ACCORD_TOKEN" in os.environ:
        request.add_header("Authorization", f"Bearer {os.environ['ACCORD_TOKEN']}")
    with urllib.request.urlopen(request, timeout=100) as answer:
        return json.load(answer)


def run(accord, script, *lines, check):
    """Run a script with these lines as its input; the task as it ended."""
    fields = {
        "code": (FOLDER / script).read_text(),
        "stdin": "\n".join(lines),
        "check": json.dumps(check),
        "network": "true",
        "retry": json.dumps({"network_fail": 2}),
        "format": "json",
    }
    task = ask(f"{accord}/execute", fields)
    while not task["done"]:  # it took longer than /execute waits
        task = ask(f"{accord}/api/v1/tasks/{task['id']}?wait=30")
    return task


def output(task):
    """What it printed; the end of the crawl where that is no good."""
    if task["status"] != "success":
        sys.exit(f"Task {task['id']} is {task['status']}: {task['feedback'] or task['stderr']}")
    return task["stdout"]


def crawl(accord, site):
    """What there is to say of the comic on that site, line by line."""
    comic = output(run(accord, "comic.py", site, COMIC, check=A_COMIC)).strip()
    episodes = json.loads(output(run(accord, "episodes.py", comic, check=EPISODES)))
    yield f"{COMIC}: {len(episodes)} episodes"
    for episode in episodes:
        task = run(accord, "images.py", episode["url"], check=IMAGES)
        if task["status"] == "format_error":
            yield f"{episode['title']}: {task['feedback']['message']}"
        else:
            images = len(output(task).splitlines())
            # The error is "network_fail", or "interrupted" if the machine also paused in that run.
            failed = any(run["error"] for run in task["replicas"])
            again = ", after a retry" if failed else ""
            yield f"{episode['title']}: {images} images{again}"


def main(accord="http://127.0.0.1:7000", host="127.0.0.1"):
    """Crawl the site that this program serves itself."""
    try:
        with Site(host) as site:
            for line in crawl(accord, site.url):
                print(line, flush=True)
    except urllib.error.HTTPError as error:
        refused = json.load(error)
        print(refused["detail"])
        sys.exit(SKIPPED if refused.get("field") == "network" else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
