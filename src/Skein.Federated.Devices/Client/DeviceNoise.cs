using Skein.Federated.Devices.Privacy;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Client;

/// <summary>Finds the protection that a device can vouch for. Client sampling does not count, because the coordinator sees it.</summary>
/// <param name="KnowsMembers">Whether the device has its own list of the members of secure sums.</param>
/// <param name="HasGroups">Whether it samples and clips groups of rows.</param>
internal sealed record DeviceNoise(bool KnowsMembers, bool HasGroups)
{
    public DeviceNoise(FederatedClientOptions options)
        : this(options.Members is not null, options.HasGroups) { }

    /// <summary>Returns the number of members of a secure sum; 0 for no sum.</summary>
    public static int CountMembers(SecureSum? sum) => sum?.Members.DistinctBy(static member => member.Client).Count() ?? 0;

    /// <summary>Returns the cost of a message, whose secure sum, if any, has so many members; null if the device adds no noise.</summary>
    public Release? FindRelease(Protection? protection, int members) => protection switch
    {
        { Steps: { } steps } => new(PrivacyScope.Samples, steps.SamplingRate, steps.Multiplier, steps.Count) { IsByGroup = HasGroups },
        { Noise: { IsLocal: true } noise } =>
            new(PrivacyScope.Updates, 1, noise.Multiplier, RoundPrivacy.AccountedSteps(PrivacyScope.Updates, 1)),
        // Members that only the coordinator vouches for may be its own, and add no noise.
        { Noise: { } noise, Sum: not null } =>
            new(PrivacyScope.Clients, 1, noise.Multiplier * (KnowsMembers ? 1 : Math.Sqrt(UpdateNoise.Surplus / members)), 1),
        _ => null,
    };

    /// <summary>Returns the words that explain why a release has less noise than the coordinator has asked for; empty if not.</summary>
    public string Explain(Release release) => release.Scope == PrivacyScope.Clients && !KnowsMembers
        ? " (without a list of members, only this device's share of the noise counts)"
        : "";

    /// <summary>Returns why a release has too little noise for a policy; null if it has enough.</summary>
    public string? FindShortfall(Release release, DevicePolicy policy) => release.NoiseMultiplier < policy.MinimumNoiseMultiplier
        ? $"its noise multiplier is {release.NoiseMultiplier:0.####}, below the minimum of {policy.MinimumNoiseMultiplier}"
            + Explain(release)
        : null;
}
