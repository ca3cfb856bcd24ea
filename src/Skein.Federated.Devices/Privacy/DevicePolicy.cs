using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Privacy;

/// <summary>
/// The minimum privacy protection that a device requires. The device checks each round's settings before training, and stops with a
/// <see cref="FederatedException"/> if the coordinator offers less. The default policy accepts any settings.
/// </summary>
public sealed record DevicePolicy
{
    /// <summary>
    /// True if the device sends updates only through secure aggregation. Setting <see cref="FederatedClientOptions.Members"/> implies it.
    /// Default false.
    /// </summary>
    public bool RequiresSecureAggregation { get; init; }

    /// <summary>
    /// The minimum number of clients that a secure-aggregation round must select, 3 or more; setting it makes secure aggregation
    /// mandatory. Choose more than three times the number of clients that might collude with the coordinator. Null means 3.
    /// </summary>
    public int? MinimumSumClients
    {
        get;
        init => field = value is null or >= 3
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the minimum size of a secure sum is {value}: it must be 3 or more");
    }

    /// <summary>
    /// The weakest threat model that the device accepts when it requires secure aggregation. Default: <see cref="ThreatModel.Active"/>.
    /// </summary>
    public ThreatModel ThreatModel { get; init; }

    /// <summary>The kind of differential privacy that the device requires. Null: any kind that meets the other limits.</summary>
    public PrivacyScope? Scope { get; init; }

    /// <summary>
    /// The minimum differential-privacy noise multiplier that the device accepts, above 0. Noise added by the coordinator does not count.
    /// Noise added by peers in secure aggregation counts only if <see cref="FederatedClientOptions.Members"/> is set. Null: no minimum.
    /// </summary>
    public double? MinimumNoiseMultiplier { get; init => field = Positive(value, "minimum noise multiplier"); }

    /// <summary>
    /// The device's own privacy budget: the maximum total ε, above 0, including what it has already spent. The device always tracks that
    /// total, and saves it with the limit in its state directory. Null uses the saved limit, if any.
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
