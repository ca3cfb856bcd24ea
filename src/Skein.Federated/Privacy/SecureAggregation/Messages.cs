namespace Skein.Federated.Privacy.SecureAggregation;

/// <summary>A client's first message: its ephemeral public keys.</summary>
/// <param name="Client">The sender's number in the round's identities.</param>
/// <param name="MaskKey">The public X25519 key for agreeing on pairwise masks; 32 bytes.</param>
/// <param name="ShareKey">The public X25519 key for encrypting the shares sent to it; 32 bytes.</param>
/// <param name="Signature">By the sender's <see cref="ClientIdentity"/>; 64 bytes.</param>
public sealed record AdvertisedKeys(int Client, byte[] MaskKey, byte[] ShareKey, byte[] Signature)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + MaskKey.Length + ShareKey.Length + Signature.Length;
}

/// <summary>The second message: shares of the client's secrets, each encrypted for one neighbour.</summary>
/// <param name="Client">The sender's number.</param>
/// <param name="SeedHash">The SHA-256 of its self-mask seed, with which the server detects a false share.</param>
/// <param name="Shares">By neighbour; 80 bytes each.</param>
public sealed record SealedShares(int Client, byte[] SeedHash, IReadOnlyDictionary<int, byte[]> Shares)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + SeedHash.Length + Shares.Values.Sum(static share => (long)sizeof(int) + share.Length);
}

/// <summary>The third message: the client's masked vector.</summary>
/// <param name="Client">The sender's number.</param>
/// <param name="Values">The masked values; as many as the plan's length.</param>
public sealed record MaskedVector(int Client, int[] Values)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) * (1L + Values.Length);
}

/// <summary>The fourth message: the client's signature of the list of survivors.</summary>
/// <param name="Client">The sender's number.</param>
/// <param name="Signature">By the sender's <see cref="ClientIdentity"/>; 64 bytes.</param>
public sealed record Confirmation(int Client, byte[] Signature)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + Signature.Length;
}

/// <summary>The last message: the client's share of one of each neighbour's two secrets.</summary>
/// <param name="Client">The sender's number.</param>
/// <param name="Shares">By neighbour: of its seed if it survived, otherwise of its mask key; 32 bytes each.</param>
public sealed record RevealedShares(int Client, IReadOnlyDictionary<int, byte[]> Shares)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + Shares.Values.Sum(static share => (long)sizeof(int) + share.Length);
}
