"""Takes over Caddy and Traefik, and uses DNS providers for certificates and names. Run it as `make test-ingress`."""

import argparse
import logging
import sys

from tests.ingress import caddy, certificates, differences, grpc_calls, homelab, lego, public_dns
from tests.ingress.site_lab import site_lab
from tests.lab import run_scenarios

STEPS = {
    "differences": differences.check,
    "caddy": caddy.check,
    "homelab": homelab.check,
    "certificates": certificates.check,
    "lego": lego.check,
    "dns-bind": public_dns.check_bind,
    "dns-cloudflare": public_dns.check_cloudflare,
    "dns-command": public_dns.check_command,
    "grpc": grpc_calls.check,
}


def run_step(name: str) -> None:
    with site_lab() as site:
        STEPS[name](site)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"The steps: {', '.join(STEPS)}.")
    parser.add_argument("steps", nargs="*", metavar="STEP", help="run only these steps")
    parser.add_argument("--verbose", action="store_true", help="print commands, and what the test waits for")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"no such step: {', '.join(unknown)}; --help lists them")
    logging.basicConfig(level=logging.INFO if options.verbose else logging.WARNING, format="%(asctime)s %(message)s")
    return run_scenarios(options.steps or STEPS, run_step)


if __name__ == "__main__":
    sys.exit(main())
