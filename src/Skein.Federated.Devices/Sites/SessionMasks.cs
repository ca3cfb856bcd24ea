using Google.Protobuf;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Privacy.SecureAggregation;

namespace Skein.Federated.Devices.Sites;

/// <summary>
/// Secure aggregation for a series of sums over the same sites: the pairwise masks of Bonawitz et al. 2017, from one key agreement. No
/// secret is shared, so a sum that lacks a site can never be unmasked. The key stays in memory, and serves one session only.
/// </summary>
/// <remarks>
/// Each mask follows from a hash of everything that the site has received. So no mask is used twice, and a coordinator that tells two
/// sites different things, for example to empty the leaf of all sites but one, gets random numbers.
/// </remarks>
internal sealed class SessionMasks
{
    private const int FewestSites = 3, SignatureBytes = 64;

    private readonly byte[] secret = KeyAgreement.NewKey(), maskKey = new byte[KeyAgreement.KeyLength];
    private readonly int client;
    private (int Client, byte[] Key)[] peers = [];
    private byte[] transcript = [];
    private SecureSumPlan? plan;

    public SessionMasks(int client, ClientIdentity identity)
    {
        byte[] key = KeyAgreement.PublicKeyOf(secret);
        (this.client, SignedKey) = (client, ByteString.CopyFrom([.. key, .. identity.Sign(Statement(key))]));
    }

    /// <summary>The public key for this session, followed by the site's signature.</summary>
    public ByteString SignedKey { get; }

    /// <summary>Agrees on a key with each other site.</summary>
    /// <param name="session">The sites and their keys.</param>
    /// <param name="context">The hash of the settings and the trees so far.</param>
    /// <exception cref="FederatedException">There are too few sites, or a key is not signed by its site.</exception>
    public void Agree(SiteSession session, ReadOnlySpan<byte> context)
    {
        Dictionary<int, ReadOnlyMemory<byte>> members = SumMember.MembersOf(session.Sum);
        bool isValid = members.Count >= FewestSites && session.Keys.Select(static key => key.Client).SequenceEqual(members.Keys)
            && session.Keys.Any(key => key.Client == client && key.Content == SignedKey) && session.Keys.All(IsSigned);
        if (!isValid)
        {
            throw new FederatedException(
                $"a secure sum needs the signed keys of {FewestSites} or more sites, and the coordinator's list is shorter or was altered");
        }

        plan = new(Guid.Empty, length: 2, members) { HasLongNumbers = true };
        transcript = SHA256.HashData([.. context, .. session.ToByteArray()]);
        peers = [.. session.Keys.Where(key => key.Client != client)
            .Select(key => (key.Client, KeyAgreement.Agree(secret, Of(key), transcript)))];

        static byte[] Of(SumPart key) => key.Content.Span[..KeyAgreement.KeyLength].ToArray();

        bool IsSigned(SumPart key) =>
            key.Content.Length == KeyAgreement.KeyLength + SignatureBytes && members[key.Client].Length == ClientIdentity.KeyLength
            && ClientIdentity.Verify(members[key.Client], Statement(Of(key)), key.Content.Span[KeyAgreement.KeyLength..].ToArray());
    }

    /// <summary>Masks this site's part of the next sum. <see cref="Advance"/> must follow before another.</summary>
    public void Hide(Span<long> values)
    {
        foreach ((int peer, byte[] key) in peers)
        {
            HKDF.Expand(HashAlgorithmName.SHA256, key, maskKey, transcript);
            Mask.AddCommon(plan!, maskKey, client, peer, MemoryMarshal.Cast<long, int>(values));
        }
    }

    /// <summary>Takes the sum that the coordinator has returned.</summary>
    public void Advance(ReadOnlySpan<long> sum) => transcript = HMACSHA256.HashData(transcript, MemoryMarshal.AsBytes(sum));

    private static byte[] Statement(byte[] key) => [.. "skein-site-session"u8, .. key];
}
