"""Where the cluster is and how to connect to it, from arguments and the variables of the command line."""

from __future__ import annotations

import codecs
import ipaddress
import os
import re
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias

from quorate._errors import InvalidArgument, checked_arguments
from quorate._types import Duration, to_seconds

File: TypeAlias = str | os.PathLike[str]

_DEFAULT_PORT = 2379
_DEFAULT_TIMEOUT_S = 5.0
_TIMEOUT_MAX_S = 10_000 * 86400
_UNITS_S = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_NAMES = (
    "endpoints at timeout tls tls_dir ca cert key server_name user password password_file token token_file cache_dir "
    "reader program identity_file"
)
VARIABLES = {name: f"QUORATE_{name.upper()}" for name in _NAMES.split()}
# An argument also replaces the variables that belong to the old value.
_REPLACES = {
    "tls_dir": ("ca", "cert", "key"),
    "cert": ("key",),
    "user": ("password_file", "token", "token_file"),
    "password": ("password_file", "token", "token_file"),
    "password_file": ("password", "token", "token_file"),
    "token": ("user", "password", "password_file", "token_file"),
    "token_file": ("user", "password", "password_file", "token"),
}


@dataclass(frozen=True)
class Tls:
    ca: Path | None
    cert: Path | None
    key: Path | None
    server_name: str | None

    def read(self) -> tuple[bytes | None, bytes | None, bytes | None]:
        """Returns the roots, the key and the certificate. gRPC would refuse bad ones without saying why."""
        system = ssl.get_default_verify_paths().cafile
        roots = _read(self.ca, "CA file") if self.ca else _read(Path(system), "CA file") if system else None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            if self.ca and roots is not None:
                roots = _certificates(roots)
                context.load_verify_locations(cadata=roots.decode("ascii"))
        except (OSError, ValueError):
            raise InvalidArgument(f"the CA file {self.ca} has no certificate in PEM form") from None
        if not (self.cert and self.key):
            return roots, None, None
        cert, key = _read(self.cert, "client certificate"), _read(self.key, "client key")
        if re.search(rb"BEGIN ENCRYPTED|Proc-Type: 4,ENCRYPTED", key):
            raise InvalidArgument(f"the client key {self.key} is encrypted; store it without a passphrase")
        try:
            context.load_cert_chain(self.cert, self.key, password=lambda: b"")
        except OSError as error:
            raise InvalidArgument(
                f"cannot use the certificate {self.cert} with the key {self.key}: {error}; "
                "they must belong together, in PEM form and without a passphrase"
            ) from None
        return roots, key, cert


def _certificates(pem: bytes) -> bytes:
    """Drops all that members tolerate between certificates, such as revocation lists, and separates joined ones."""
    return b"".join(
        block + b"\n" for block in re.findall(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----", pem)
    )


@dataclass(frozen=True)
class Secret:
    """A password or a token, given directly or in a file."""

    what: str
    value: str = field(repr=False)
    file: Path | None

    def read(self) -> str:
        secret = self.value.rstrip("\r\n")
        if self.file:
            try:
                secret = _read(self.file, f"{self.what} file").decode().replace("\r", "\n").partition("\n")[0]
            except UnicodeDecodeError:
                raise InvalidArgument(f"the {self.what} file {self.file} is not UTF-8") from None
            if not secret:
                raise InvalidArgument(f"the first line of the {self.what} file {self.file} is empty")
        if self.what == "token" and not re.fullmatch(r"[!-~]+", secret := secret.strip()):
            raise InvalidArgument("the token has characters that no token has; copy it again")
        return secret


@dataclass(frozen=True)
class Settings:
    endpoints: tuple[str, ...]
    timeout: float
    tls: Tls | None
    user: str | None
    secret: Secret | None
    cache_dir: Path | None = None
    reader: str | None = None
    program: str | None = None
    # By mistake, the variable may hold a key instead of a path.
    identity_file: Path | None = field(default=None, repr=False)


def resolve(
    endpoints: str | Sequence[str] | None,
    timeout: Duration | None,
    arguments: Mapping[str, File | None],
    environ: Mapping[str, str],
) -> Settings:
    """Combines the arguments of `connect` with the variables. An argument wins, and an empty variable is not set."""
    values = {name: value for name, variable in VARIABLES.items() if (value := environ.get(variable))}
    with checked_arguments:
        given = {name: os.fsdecode(value) for name, value in arguments.items() if value is not None}
    for name in given:
        for replaced in _REPLACES.get(name, ()):
            values.pop(replaced, None)
    values.update(given)
    if endpoints is None:
        if "at" in values:
            raise InvalidArgument("only the command line reads QUORATE_AT; unset it, and set QUORATE_ENDPOINTS")
        endpoints = values.get("endpoints", f"127.0.0.1:{_DEFAULT_PORT}")
    with checked_arguments:
        text = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
    # The check comes before the split, because a password may have a comma.
    if "@" in text:
        raise InvalidArgument("an endpoint cannot have a user or a password; set QUORATE_USER and QUORATE_PASSWORD")
    parsed = [_endpoint(each) for each in re.split(r"[,\s]+", text) if each]
    if not parsed:
        raise InvalidArgument('the list of endpoints is empty; name at least one as "host:port"')
    if timeout is None:
        timeout = _duration(values["timeout"]) if "timeout" in values else _DEFAULT_TIMEOUT_S
    if ":" in values.get("user", "") and "password" not in values and "password_file" not in values:
        values["user"], values["password"] = values["user"].split(":", 1)
    return Settings(
        endpoints=tuple(dict.fromkeys(address for _, address in parsed)),
        timeout=to_seconds(timeout, "timeout"),
        tls=_tls(values, any(scheme == "https" for scheme, _ in parsed)),
        user=values.get("user"),
        secret=_secret(values),
        cache_dir=_path(values, "cache_dir") if values.get("cache_dir") else None,
        reader=values.get("reader"),
        program=values.get("program"),
        identity_file=_path(values, "identity_file") if values.get("identity_file") else None,
    )


def _endpoint(text: str) -> tuple[str, str]:
    """Returns the scheme, which may be empty, and "host:port"."""
    scheme, _, address = text.rpartition("://")
    address = address.rstrip("/")
    if _is_ipv6(address):
        address = f"[{address}]"
    match = re.fullmatch(r"(\[(?P<ipv6>.+)\]|[\w.-]+)(:(?P<port>[0-9]{1,5}))?", address)
    port = int(match["port"] or _DEFAULT_PORT) if match else 0
    if scheme.lower() not in ("", "http", "https"):
        raise InvalidArgument(f'the endpoint {text!r} has a scheme other than http and https; write "host:port"')
    if not match or not 0 < port < 65536 or (match["ipv6"] and not _is_ipv6(match["ipv6"])):
        raise InvalidArgument(f'the endpoint {text!r} is malformed; write "host:port" or "[::1]:port"')
    return scheme.lower(), f"{match[1]}:{port}"


def _is_ipv6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


def _duration(text: str) -> float:
    """Accepts the same texts as the command line."""
    part = r"([0-9]+\.?[0-9]*|\.[0-9]+)(ms|s|m|h|d)"
    wrong = f"QUORATE_TIMEOUT is {text!r}"
    if re.sub(part, "", text):
        raise InvalidArgument(f"{wrong}; write a number and a unit (ms, s, m, h, d), as in 1.5s or 1h30m")
    seconds: float = sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(part, text))
    if seconds >= 2**64:
        raise InvalidArgument(f"{wrong}, which is too long")
    return max(0.001, min(seconds, _TIMEOUT_MAX_S))


def _tls(values: Mapping[str, str], https: bool) -> Tls | None:
    folder, ca, cert, key = (_path(values, name) for name in ("tls_dir", "ca", "cert", "key"))
    # Members read the same variable. With "optional", they accept plain text too.
    mode = values.get("tls", "off").strip().lower()
    required = mode in ("required", "on", "true", "yes", "1")
    if not required and mode not in ("optional", "off", "false", "no", "0"):
        raise InvalidArgument(f"QUORATE_TLS is {mode!r}; write required or off")
    if not (https or required or folder or ca or cert or key or "server_name" in values):
        return None
    if folder:
        ca = ca or folder / "ca.crt"
        # The second name is that of cert-manager.
        own = next((name for name in ("client", "tls") if (folder / f"{name}.crt").exists()), None)
        if own and not cert:
            cert, key = folder / f"{own}.crt", key or folder / f"{own}.key"
    if key and not cert:
        raise InvalidArgument("a client key needs its certificate; set cert or QUORATE_CERT")
    tls = Tls(ca, cert, key or cert, values.get("server_name"))
    tls.read()
    return tls


def _secret(values: Mapping[str, str]) -> Secret | None:
    has_token = "token" in values or "token_file" in values
    if has_token and "user" in values:
        raise InvalidArgument("both a user and a token are set; remove one of them")
    if not has_token and "user" not in values:
        return None
    what = "token" if has_token else "password"
    file = _path(values, f"{what}_file")
    if not file and what not in values:
        raise InvalidArgument(
            f"the password of {values['user']} is missing; set QUORATE_PASSWORD_FILE or QUORATE_PASSWORD"
        )
    secret = Secret(what, values.get(what, ""), file)
    first = secret.read()
    # A pipe gives its secret only once, and a second read might block.
    return Secret(what, first, None) if file and not file.is_file() else secret


def _path(values: Mapping[str, str], name: str) -> Path | None:
    """The path is absolute, because the file is read again later, maybe in another working directory."""
    return Path(os.path.expanduser(values[name])).absolute() if name in values else None


def _read(file: Path, what: str) -> bytes:
    try:
        # Editors on Windows write a byte order mark, with which gRPC would find no certificate.
        return file.read_bytes().removeprefix(codecs.BOM_UTF8)
    except OSError as error:
        raise InvalidArgument(f"cannot read the {what} {file}: {error.strerror}") from None
