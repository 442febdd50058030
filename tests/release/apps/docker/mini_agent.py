"""Runs mini-swe-agent inside a container: ``python3 - URL TASK``. Prints its observations as JSON."""

import json
import sys

import requests
from minisweagent.agents.default import DefaultAgent
from minisweagent.config import get_config_from_spec
from minisweagent.environments.local import LocalEnvironment
from minisweagent.models.openrouter_model import BASH_TOOL, OpenRouterModel

TIMEOUT_SECONDS = 1800


class TrainerModel(OpenRouterModel):
    """The model class without litellm, whose import takes seconds and 200 MB in each container."""

    def _query(self, messages, **kwargs):
        # The original has a fixed URL, and waits only a minute.
        payload = {"model": self.config.model_name, "messages": messages, "tools": [BASH_TOOL]}
        url = f"{sys.argv[1]}/chat/completions"
        response = requests.post(url, json=payload | kwargs, timeout=TIMEOUT_SECONDS)
        response.raise_for_status()
        return response.json()


if __name__ == "__main__":
    config = get_config_from_spec("mini.yaml")
    model = TrainerModel(
        model_name="scripted", context_window=131072, cost_tracking="ignore_errors"
    )
    environment = LocalEnvironment(**config["environment"], timeout=TIMEOUT_SECONDS)
    agent = DefaultAgent(model, environment, **config["agent"])

    agent.run(sys.argv[2])

    json.dump([each["content"] for each in agent.messages if each["role"] == "tool"], sys.stdout)
