using System.Buffers.Binary;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>
/// The clients that advertised keys in a round, and the graph of those that mask with each other and hold each other's shares. The graph is
/// complete against an active server. For an honest-but-curious server it is a ring, ordered by the hash of all keys, in which nearby
/// clients are neighbours (Bell et al. 2020, "Secure single-server aggregation with (poly)logarithmic overhead"). The server and each
/// client build the same roster independently. Immutable.
/// </summary>
internal sealed class Roster
{
    // The fractions of clients that the ring is sized for.
    private const double DroppedOut = 0.3, Colluding = 0.2;

    private readonly Dictionary<int, AdvertisedKeys> keys;
    private readonly int[] ring;
    private readonly Dictionary<int, int> places;
    private readonly int reach;
    private readonly bool isComplete;

    /// <exception cref="InvalidOperationException">Too few clients advertised keys.</exception>
    /// <exception cref="InvalidDataException">A signature is invalid, or a client is listed twice.</exception>
    public Roster(SecureSumPlan plan, IReadOnlyCollection<AdvertisedKeys> advertised)
    {
        bool isActive = plan.ThreatModel == ThreatModel.Active;
        // Counted from the plan: an active server could shrink the roster to one honest client and its own accomplices.
        Quorum = SecureSumPlan.Quorum(isActive ? plan.Identities.Count : advertised.Count, plan.MinimumClients);
        if (advertised.Count < Quorum)
        {
            throw new InvalidOperationException(
                $"{advertised.Count} of {plan.Identities.Count} clients advertised keys, and the round needs {Quorum}: start another round "
                + "when more are connected");
        }

        keys = [];
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        foreach (AdvertisedKeys client in advertised.OrderBy(static client => client.Client))
        {
            Check(plan, client);
            if (!keys.TryAdd(client.Client, client))
            {
                throw new InvalidDataException($"client {client.Client} is listed twice in the roster");
            }

            hash.AppendData(Statement(plan, client));
        }

        Hash = hash.GetHashAndReset();
        ring = [.. keys.Keys.OrderBy(client => Convert.ToHexString(Digest(Hash, [client])), StringComparer.Ordinal)];
        places = ring.Index().ToDictionary(static entry => entry.Item, static entry => entry.Index);
        reach = Reach(ring.Length);
        isComplete = isActive || ring.Length <= (2 * reach) + 1;
        Threshold = isActive ? Quorum : (Math.Min(ring.Length, (2 * reach) + 1) / 2) + 1;
    }

    /// <summary>The hash of all advertised keys, which identifies the roster.</summary>
    public byte[] Hash { get; }

    /// <summary>The number of shares that recover a secret.</summary>
    public int Threshold { get; }

    /// <summary>The number of clients that must complete the round: see <see cref="SecureSumPlan.Quorum"/>.</summary>
    public int Quorum { get; }

    public IReadOnlyDictionary<int, AdvertisedKeys> Keys => keys;

    /// <exception cref="InvalidDataException">The client is not in the plan, or the signature is invalid.</exception>
    public static void Check(SecureSumPlan plan, AdvertisedKeys client)
    {
        if (!plan.Identities.TryGetValue(client.Client, out ReadOnlyMemory<byte> identity)
            || client.MaskKey.Length != KeyAgreement.KeyLength || client.ShareKey.Length != KeyAgreement.KeyLength
            || !ClientIdentity.Verify(identity, Statement(plan, client), client.Signature))
        {
            throw new InvalidDataException(
                $"the keys of client {client.Client} lack a valid signature of a member of this round: they were altered");
        }
    }

    /// <summary>Returns the message that a client signs with its keys. It commits the client to the plan's thresholds.</summary>
    public static byte[] Statement(SecureSumPlan plan, AdvertisedKeys client) =>
    [
        .. plan.Round.ToByteArray(),
        .. Bytes([plan.Length, client.Client, (int)plan.ThreatModel, SecureSumPlan.Quorum(plan.Identities.Count, plan.MinimumClients)]),
        .. client.MaskKey, .. client.ShareKey,
    ];

    /// <summary>Returns the message that a client signs to confirm the list of survivors.</summary>
    public byte[] Statement(IEnumerable<int> survivors) => Digest(Hash, survivors);

    /// <summary>Returns the holders of a client's shares, in share order: its neighbours and itself.</summary>
    public int[] HoldersOf(int client)
    {
        if (isComplete) return ring;
        int first = places[client] - reach + ring.Length;
        return [.. Enumerable.Range(first, (2 * reach) + 1).Select(place => ring[place % ring.Length])];
    }

    /// <summary>
    /// Returns how far neighbours are apart at most, so that rounds in which many drop out fail once in a thousand, and that those who
    /// collude are half of anyone's neighbours with a chance of 2^-40 (Chernoff's bound, for all clients).
    /// </summary>
    private static int Reach(int clients)
    {
        double neighbours = Math.Max(
            (Math.Log(clients) + Math.Log(1000)) / Divergence(DroppedOut),
            (Math.Log(clients) + (40 * Math.Log(2))) / Divergence(Colluding));
        return (int)Math.Ceiling(neighbours / 2);

        // Kullback and Leibler's, of a fair coin from one with that probability.
        static double Divergence(double probability) => -0.5 * Math.Log(4 * probability * (1 - probability));
    }

    private static byte[] Digest(byte[] before, IEnumerable<int> clients) => SHA256.HashData([.. before, .. Bytes(clients)]);

    private static byte[] Bytes(IEnumerable<int> numbers) => [.. numbers.SelectMany(static number =>
    {
        byte[] bytes = new byte[sizeof(int)];
        BinaryPrimitives.WriteInt32LittleEndian(bytes, number);
        return bytes;
    })];
}
