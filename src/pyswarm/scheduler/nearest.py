"""Suggests the nearest valid form of a rejected constraint.

Each rule corrects one common mistake, such as another language's operator or needless quotes. A
rule is tried alone, and then combined with all earlier rules. The first valid result is suggested.
"""

import re
from collections.abc import Callable

_RULES: tuple[tuple[re.Pattern[str], str], ...] = tuple(
    (re.compile(pattern, re.IGNORECASE), replacement)
    for pattern, replacement in (
        (r"[\"'`]", ""),
        (r"^\s*(node|engine)[._]?la[bels]+[._:]", r"\1.labels."),
        (r"^\s*service(?=\W)", "services"),
        (r"\s*\|\|\s*", " or "),
        (r"={3,}", "=="),
        (r"=<", "<="),
        (r"=>", ">="),
        (r"<>|~=(?==)", "!="),
        (r"\s*(=~|~=|~|\blike\b|\bmatches\b)\s*([^()]*\*[^()]*?)\s*$", r" in (\2)"),
        (r"\s*(=~|~=|~|:=)\s*", "=="),
        (r"(?<![=!<>])=(?![=<>~])", "=="),
        (r"\s+(is not|isn't)\s+", "!="),
        (r"\s+(is|equals|like|matches)\s+", "=="),
        (r"\s+(notin|not-in|!in)\b", " not in"),
        (r"\s+(exist|present|is set|defined)\s*$", " exists"),
        (r"^\s*!\s*([\w.-]+)\s*$", r"\1 not exists"),
        (r"(\bin)\s*[\[{](.*)[\]}]", r"\1 (\2)"),
        (r"(\bin)\s+([^()]+?)\s*$", r"\1 (\2)"),
        (r"==\s*([^,()]+(?:,[^,()]+)+)$", r" in (\1)"),
        (r"!=\s*([^,()]+(?:,[^,()]+)+)$", r" not in (\1)"),
        (r"[<>]=?", "=="),
        (r"^\s*((?:node|engine)\.labels\.[\w.-]+)\s*$", r"\1 exists"),
    )
)


def nearest(text: str, accepts: Callable[[str], bool]) -> str:
    """Return a valid form close to ``text``; "" if none is found."""
    combined = text
    for pattern, replacement in _RULES:
        alone = pattern.sub(replacement, text)
        if alone != text and accepts(alone):
            return alone.strip()
        rewritten = pattern.sub(replacement, combined)
        if rewritten != combined:
            combined = rewritten
            if accepts(combined):
                return combined.strip()
    return ""
