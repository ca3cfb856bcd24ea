using Skein.Federated.Devices.Privacy;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Privacy;

/// <summary>
/// The sum of a round's updates under clipping and noise, secure aggregation, or both. With both, each client adds its share of the noise,
/// so the server never sees a sum without noise. Updates may arrive on several threads.
/// </summary>
internal sealed class ProtectedSum
{
    private readonly ClientPrivacy? privacy;
    private readonly LocalSecureSum? secure;
    private readonly int? members;
    private readonly FixedPointSum sum = new();
    private readonly Lock receiving = new();
    private int within;
    private bool hasNoise;

    /// <summary>Creates an empty sum for one round. It accepts either individual updates or the total from secure aggregation.</summary>
    /// <param name="privacy">The privacy that sampled the clients; null for no noise.</param>
    public ProtectedSum(ClientPrivacy? privacy)
    {
        if (privacy is { AdaptiveClip: not null, IsLocal: true }) throw NoCount();
        this.privacy = privacy;
        hasNoise = privacy is { IsLocal: true };
    }

    /// <summary>A secure sum of clients that are all in this process.</summary>
    /// <param name="privacy">The privacy that sampled the clients; null for no noise.</param>
    /// <param name="clients">Who takes part.</param>
    /// <param name="length">The number of values of an update.</param>
    /// <param name="threatModel">The kind of server to withstand.</param>
    internal ProtectedSum(ClientPrivacy? privacy, IReadOnlyCollection<int> clients, int length, ThreatModel threatModel = default)
        : this(privacy)
    {
        if (privacy?.AdaptiveClip is not null) throw NoCount();
        if (clients.Count == 0) ReceiveNoise(length);
        else secure = new LocalSecureSum(clients, length + 1, threatModel);
        members = clients.Count;
    }

    /// <summary>The bytes that secure aggregation sends to the server; null without.</summary>
    internal long? BytesUp => secure?.BytesUp;

    /// <summary>The bytes that it sends to the clients.</summary>
    internal long BytesDown => secure?.BytesDown ?? 0;

    /// <summary>Returns the minimum number of updates that a round needs.</summary>
    /// <param name="privacy">Null for no noise.</param>
    /// <param name="isSecure">Whether the round uses secure aggregation.</param>
    /// <param name="clients">The number of selected clients.</param>
    public static int MinimumUpdates(ClientPrivacy? privacy, bool isSecure, int clients) =>
        privacy is not null && (!isSecure || clients == 0) ? 0 : isSecure ? SecureSumPlan.Quorum(clients) : 1;

    /// <summary>
    /// Returns the clients to ask for updates: all sampled clients, or none if secure aggregation is on and they are too few for it.
    /// </summary>
    public static IReadOnlyList<int> AskedOf(IReadOnlyList<int> drawn, bool isSecure) =>
        isSecure && drawn.Count < SecureSumPlan.Quorum(drawn.Count) ? [] : drawn;

    /// <summary>
    /// Adds only noise, for a round whose secure aggregation was skipped because too few clients were sampled. Without the noise, the
    /// unchanged model would reveal that.
    /// </summary>
    /// <param name="length">The number of values of an update.</param>
    public void ReceiveNoise(int length)
    {
        var nothing = new ClientUpdate(Client: 0, Samples: 1, Steps: 1, LearningRate: 1, new float[length]);
        Receive(UpdateNoise.Share(nothing, privacy?.Noise, members: 1, privacy?.GeneratorOf(0), out _).ToArray());
    }

    /// <summary>Clips a client's update and adds it; call it once per client. Thread-safe.</summary>
    /// <exception cref="ArgumentException">The update is invalid or out of range.</exception>
    public void Receive(ClientUpdate update)
    {
        FixedPointSum share = UpdateNoise.Share(
            update, privacy?.Noise, members, privacy?.GeneratorOf(update.Client), out bool isWithin);
        if (secure is not null)
        {
            secure.Add(update.Client, share.ToArray());
            return;
        }

        lock (receiving)
        {
            sum.Add(share.Numbers, share.Weight);
            if (isWithin) within++;
        }
    }

    /// <summary>Adds an update that its client has already clipped and noised. Thread-safe.</summary>
    /// <exception cref="ArgumentException">The update is invalid or out of range.</exception>
    public void ReceiveHidden(ClientUpdate update)
    {
        FederatedStrategy.Check(update);
        lock (receiving) sum.Add(update.Change.Span, 1);
    }

    /// <summary>Adds the total produced by secure aggregation, which already contains the clients' noise.</summary>
    /// <param name="total">The sum of the values, in units of 2⁻³², followed by the sum of the weights.</param>
    /// <exception cref="ArgumentException">The total weight is not positive: a client sent invalid data.</exception>
    public void Receive(ReadOnlySpan<long> total)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(total.Length, 2);
        if (total[^1] < 1) throw new ArgumentException($"the weights add up to {total[^1]}: a client sent invalid data", nameof(total));
        sum.Add(total[..^1], total[^1]);
        hasNoise = true;
    }

    /// <summary>Ends the round: the strategy updates the model from the mean change.</summary>
    /// <param name="strategy">A strategy that does not need individual updates.</param>
    /// <param name="model">The parameters that the clients began with; afterwards the new ones.</param>
    public void Complete(FederatedStrategy strategy, Span<float> model)
    {
        if (secure is not null) Receive(secure.Sum());
        float[] change = new float[model.Length];
        if (privacy is null) sum.TakeMean(change);
        else privacy.TakeMean(sum, change, hasNoise, within);
        strategy.Complete(model, change);
    }

    private static NotSupportedException NoCount() => new(
        "adaptive clipping needs a count that secure aggregation and local noise hide from the server: use a fixed clipping norm");
}
