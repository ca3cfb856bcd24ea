using Org.BouncyCastle.Crypto.Parameters;
using Org.BouncyCastle.Crypto.Signers;

namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>A client's Ed25519 signing key, which stops a server from impersonating it. Thread-safe.</summary>
internal sealed class ClientIdentity
{
    internal const int KeyLength = 32;

    private readonly Ed25519PrivateKeyParameters key;

    /// <summary>Creates an identity from a private key.</summary>
    /// <param name="privateKey">32 secret bytes from a cryptographic generator.</param>
    public ClientIdentity(ReadOnlySpan<byte> privateKey)
    {
        if (privateKey.Length != KeyLength)
        {
            throw new ArgumentException($"the key has {privateKey.Length} bytes, but must have {KeyLength}", nameof(privateKey));
        }

        key = new Ed25519PrivateKeyParameters(privateKey);
        PublicKey = key.GeneratePublicKey().GetEncoded();
    }

    /// <summary>The client's Ed25519 public key, 32 bytes.</summary>
    public ReadOnlyMemory<byte> PublicKey { get; }

    internal byte[] Sign(byte[] message)
    {
        var signer = new Ed25519Signer();
        signer.Init(forSigning: true, key);
        signer.BlockUpdate(message, 0, message.Length);
        return signer.GenerateSignature();
    }

    internal static bool Verify(ReadOnlyMemory<byte> publicKey, byte[] message, byte[] signature)
    {
        var verifier = new Ed25519Signer();
        verifier.Init(forSigning: false, new Ed25519PublicKeyParameters(publicKey.Span));
        verifier.BlockUpdate(message, 0, message.Length);
        return verifier.VerifySignature(signature);
    }
}
