using System.Numerics.Tensors;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>The parameters of one round of secure aggregation, which the server and all clients know in advance. Immutable.</summary>
/// <remarks>
/// Against an active server, every pair of clients agrees on a mask. Of the n selected clients, at least t = ⌊2n/3⌋ + 1 must complete each
/// step: publishing keys, exchanging the secret shares needed to remove masks, and signing the same list of survivors. A client signs only
/// if it holds a share from every survivor, and can decrypt shares only from clients that received the same model and settings.
/// <c>ActiveServerTests</c> checks this guarantee, and <c>SecureSumTests</c> the one against an honest but curious server.
/// </remarks>
internal sealed class SecureSumPlan
{
    /// <summary>Creates the plan of a round that sums vectors.</summary>
    /// <param name="round">A unique identifier of the round.</param>
    /// <param name="length">The length of each client's vector.</param>
    /// <param name="identities">
    /// The <see cref="ClientIdentity.PublicKey"/> of each client selected for this round, at most 65,535. Clients must get the keys from a
    /// source other than the server: a server that invents clients learns the values of the only real one.
    /// </param>
    /// <param name="minimumClients">Clients refuse a round with fewer participants; 3 or more, since 2 learn each other's values.</param>
    public SecureSumPlan(Guid round, int length, IReadOnlyDictionary<int, ReadOnlyMemory<byte>> identities, int minimumClients = 3)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(length, 1);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(identities.Count, SecretShares.Max);
        ArgumentOutOfRangeException.ThrowIfLessThan(minimumClients, 3);
        Round = round;
        Length = length;
        Identities = identities;
        MinimumClients = minimumClients;
    }

    /// <summary>The identifier of the round.</summary>
    public Guid Round { get; }

    /// <summary>The length of each client's vector.</summary>
    public int Length { get; }

    /// <summary>
    /// True to sum 64-bit integers, each stored as two consecutive 32-bit values, low half first. Sums then wrap at 2^64 instead of 2^32.
    /// Default false.
    /// </summary>
    public bool HasLongNumbers
    {
        get;
        init => field = !value || Length % 2 == 0
            ? value
            : throw new ArgumentException($"64-bit numbers need an even length, but the length is {Length}", nameof(value));
    }

    /// <summary>
    /// The threat model of this secure aggregation: whether the server may deviate from the protocol. Default:
    /// <see cref="ThreatModel.Active"/>.
    /// </summary>
    public ThreatModel ThreatModel { get; init; }

    /// <summary>The public signing key of each client selected for the round, by client number.</summary>
    public IReadOnlyDictionary<int, ReadOnlyMemory<byte>> Identities { get; }

    /// <summary>The minimum number of participants.</summary>
    public int MinimumClients { get; }

    /// <summary>
    /// Returns how many of a round's n clients must finish secure aggregation and agree on which clients dropped out: ⌊2n/3⌋ + 1, and at
    /// least <paramref name="minimumClients"/>. This is the threshold of Bonawitz et al. 2017 for a malicious server that colludes with
    /// clients.
    /// </summary>
    public static int Quorum(int clients, int minimumClients = 3) => Math.Max(minimumClients, (2 * clients / 3) + 1);

    internal void Add(Span<int> sum, ReadOnlySpan<int> values)
    {
        if (HasLongNumbers) TensorPrimitives.Add(Long(sum), MemoryMarshal.Cast<int, long>(values), Long(sum));
        else TensorPrimitives.Add(sum, values, sum);
    }

    internal void Subtract(Span<int> sum, ReadOnlySpan<int> values)
    {
        if (HasLongNumbers) TensorPrimitives.Subtract(Long(sum), MemoryMarshal.Cast<int, long>(values), Long(sum));
        else TensorPrimitives.Subtract(sum, values, sum);
    }

    private static Span<long> Long(Span<int> values) => MemoryMarshal.Cast<int, long>(values);
}
