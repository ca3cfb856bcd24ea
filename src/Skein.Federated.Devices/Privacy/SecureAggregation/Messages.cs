namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>A client's first message in secure aggregation: its signed, single-use public keys.</summary>
/// <param name="Client">The sender's number in the round's identities.</param>
/// <param name="MaskKey">The public X25519 key for agreeing on pairwise masks; 32 bytes.</param>
/// <param name="ShareKey">The public X25519 key for encrypting the shares sent to it; 32 bytes.</param>
/// <param name="Signature">By the sender's <see cref="ClientIdentity"/>; 64 bytes.</param>
internal sealed record AdvertisedKeys(int Client, byte[] MaskKey, byte[] ShareKey, byte[] Signature)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + MaskKey.Length + ShareKey.Length + Signature.Length;
}

/// <summary>
/// A client's second message in secure aggregation: secret shares of its mask seed and mask key, each encrypted for one peer.
/// </summary>
/// <param name="Client">The sender's number.</param>
/// <param name="SeedHash">The SHA-256 of its self-mask seed, with which the server detects a false share.</param>
/// <param name="Shares">By neighbour; 80 bytes each.</param>
internal sealed record SealedShares(int Client, byte[] SeedHash, IReadOnlyDictionary<int, byte[]> Shares)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + SeedHash.Length + Shares.Values.Sum(static share => (long)sizeof(int) + share.Length);
}

/// <summary>A client's third message in secure aggregation: its vector, hidden by random masks.</summary>
/// <param name="Client">The sender's number.</param>
/// <param name="Values">The masked values; as many as the plan's length.</param>
internal sealed record MaskedVector(int Client, int[] Values)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) * (1L + Values.Length);
}

/// <summary>
/// A client's fourth message in secure aggregation: its signature of the list of survivors (clients that did not drop out).
/// </summary>
/// <param name="Client">The sender's number.</param>
/// <param name="Signature">By the sender's <see cref="ClientIdentity"/>; 64 bytes.</param>
internal sealed record Confirmation(int Client, byte[] Signature)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + Signature.Length;
}

/// <summary>
/// A client's last message in secure aggregation: the secret shares that let the server unmask the sum. For each peer, it holds a share
/// of the mask seed or, if the peer dropped out, of the mask key.
/// </summary>
/// <param name="Client">The sender's number.</param>
/// <param name="Shares">By neighbour: of its seed if it survived, otherwise of its mask key; 32 bytes each.</param>
internal sealed record RevealedShares(int Client, IReadOnlyDictionary<int, byte[]> Shares)
{
    /// <summary>The size of the payload in bytes, without serialization overhead.</summary>
    public long Bytes => sizeof(int) + Shares.Values.Sum(static share => (long)sizeof(int) + share.Length);
}
