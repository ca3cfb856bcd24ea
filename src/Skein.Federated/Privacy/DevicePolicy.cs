using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Privacy;

/// <summary>
/// The protection that a device insists on. The device checks every task against it before training, and ends with a
/// <see cref="FederatedException"/> if the coordinator offers less. The default accepts any task.
/// </summary>
public sealed record DevicePolicy
{
    /// <summary>
    /// True if the device sends updates only inside a secure sum. <see cref="FederatedClientOptions.Members"/> implies it. Default false.
    /// </summary>
    public bool RequiresSecureAggregation { get; init; }

    /// <summary>
    /// The minimum number of clients selected for a secure sum, 3 or more; setting it requires secure aggregation. The coordinator selects
    /// the clients, so choose more than three times the number that may collude with it. Null: 3.
    /// </summary>
    public int? MinimumSumClients
    {
        get;
        init => field = value is null or >= 3
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the minimum size of a secure sum is {value}: it must be 3 or more");
    }

    /// <summary>The weakest secure aggregation that satisfies the requirement. Default: <see cref="ThreatModel.Active"/>.</summary>
    public ThreatModel ThreatModel { get; init; }

    /// <summary>The kind of differential privacy that the device requires. Null: any kind that meets the other limits.</summary>
    public PrivacyScope? Scope { get; init; }

    /// <summary>
    /// The minimum noise multiplier, above 0. Noise that the coordinator promises to add does not count, and noise of the other members of
    /// a secure sum counts only with <see cref="FederatedClientOptions.Members"/>. Null: no minimum.
    /// </summary>
    public double? MinimumNoiseMultiplier { get; init => field = Positive(value, "minimum noise multiplier"); }

    /// <summary>
    /// The maximum ε, above 0, of everything that the device sends from now on. The device does the accounting, and stores the limit and
    /// the cost in its state directory. Null: the stored limit, if there is one.
    /// </summary>
    public double? MaximumEpsilon { get; init => field = Positive(value, "maximum epsilon"); }

    /// <summary>The δ at which <see cref="MaximumEpsilon"/> applies, between 0 and 1. Null: the stored δ, or 1e-5.</summary>
    public double? Delta
    {
        get;
        init => field = value is null or (> 0 and < 1)
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"delta is {value}: it must be between 0 and 1");
    }

    private static double? Positive(double? value, string name) => value is null or (> 0 and < double.PositiveInfinity)
        ? value
        : throw new ArgumentOutOfRangeException(nameof(value), $"the {name} is {value}: it must be a finite number above 0");
}
