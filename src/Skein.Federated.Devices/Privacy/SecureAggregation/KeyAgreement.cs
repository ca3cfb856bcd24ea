using Org.BouncyCastle.Crypto.Parameters;

namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>Keys that two clients have in common, of which a server that passes on their public ones learns nothing (X25519,
/// HKDF).</summary>
internal static class KeyAgreement
{
    /// <summary>The bytes of every key here.</summary>
    public const int KeyLength = 32;

    public static byte[] NewKey() => RandomNumberGenerator.GetBytes(KeyLength);

    public static byte[] PublicKeyOf(byte[] key) => new X25519PrivateKeyParameters(key).GeneratePublicKey().GetEncoded();

    /// <summary>Returns what both get, each of its own private key and the other's public one.</summary>
    /// <param name="own">The private key.</param>
    /// <param name="other">The public key.</param>
    /// <param name="roster">What both have to agree on: with another one there is another key.</param>
    public static byte[] Agree(byte[] own, byte[] other, byte[] roster)
    {
        byte[] secret = new byte[KeyLength];
        new X25519PrivateKeyParameters(own).GenerateSecret(new X25519PublicKeyParameters(other), secret, 0);
        return HKDF.DeriveKey(HashAlgorithmName.SHA256, secret, KeyLength, salt: roster);
    }
}
