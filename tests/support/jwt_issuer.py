"""An issuer of JWTs for tests of the mesh."""

import base64
import json

import jwt
from cryptography.hazmat.primitives.asymmetric import ec


class Issuer:
    """Signs tokens with a new P-256 key."""

    def __init__(self, name="bakery", key_id="k1"):
        self.name, self.key_id = name, key_id
        self.key = ec.generate_private_key(ec.SECP256R1())

    @property
    def jwks(self):
        jwk = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
        return json.dumps({"keys": [jwk | {"kid": self.key_id}]})

    def token(self, **claims):
        """A token that expires in the far future. A claim with the value ``...`` is left out."""
        claims = {"iss": self.name, "exp": 2**33} | claims
        payload = json.dumps({name: it for name, it in claims.items() if it is not ...}).encode()
        signer = jwt.Key.load(self.key, "ES256")
        return jwt.PyJWS().encode(payload, signer, headers={"kid": self.key_id})

    def entry(self, name="staff", **fields):
        """The ``jwt-provider`` entry, with the keys in it."""
        keys = {"Local": {"JWKS": base64.b64encode(self.jwks.encode()).decode()}}
        head = {"Kind": "jwt-provider", "Name": name, "Issuer": self.name}
        return head | {"JSONWebKeySet": keys} | fields
