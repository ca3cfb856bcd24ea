using System.Text.Json;
using System.Text.Json.Serialization;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.Accounting;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Devices;

/// <summary>Enforces a <see cref="DevicePolicy"/> on the coordinator's tasks, and keeps the device's own privacy account on disk.</summary>
internal sealed partial class PolicyGuard
{
    private const string FileName = "privacy.json";
    private const double DefaultDelta = 1e-5;

    // With a smaller norm, the noise could underflow in single precision.
    private const double SmallestClip = 1e-12;

    private readonly RenyiAccountant accountant = new();
    private readonly string path;
    private readonly bool knowsMembers, hasGroups;
    private readonly SentRecord? sent;
    private Action? checkRowPrivacy;
    private Account account;
    private int? run;

    /// <summary>Loads the device's account, and discards an undelivered update that was made under another policy.</summary>
    /// <exception cref="FederatedException">The stored account is damaged, or <see cref="JoinRun"/> refuses.</exception>
    public PolicyGuard(FederatedClientOptions options, DeviceState state)
    {
        (path, knowsMembers) = (Path.Combine(options.StateDirectory, FileName), options.Members is not null);
        sent = options.Sent;
        Sites = new KnownSites(options);
        hasGroups = options.HasGroups;
        checkRowPrivacy = options.CheckRowPrivacy;
        account = Load(path, accountant);
        if (options.Run is { } joined) JoinRun(joined);
        Measure();
        DevicePolicy asked = options.Policy, stored = account.Policy;
        DevicePolicy policy = asked with
        {
            RequiresSecureAggregation = asked.RequiresSecureAggregation || asked.MinimumSumClients is not null || knowsMembers
                || options.AcceptedSites is not null,
            MaximumEpsilon = asked.MaximumEpsilon ?? stored.MaximumEpsilon,
            Delta = asked.Delta ?? stored.Delta,
        };
        if (policy == stored) return;
        if (stored.MaximumEpsilon is { } before && before != policy.MaximumEpsilon)
        {
            options.Logger.LogWarning(
                "this device's maximum epsilon changes from {Before} to {After}; {Spent} is spent", before, policy.MaximumEpsilon,
                Unit is null ? "nothing" : $"{Epsilon:0.####} per {Unit}");
        }

        state.Forget();
        Save(account with { Policy = policy });
        Measure();
    }

    /// <summary>The ε that the device has spent since it got a maximum; null without one.</summary>
    /// <remarks>Stored rather than computed, so that another thread can read it while the device runs.</remarks>
    public double? Epsilon { get; private set; }

    /// <summary>The unit of <see cref="Epsilon"/>; null before anything is spent.</summary>
    public string? Unit => account.Spent.FirstOrDefault()?.Unit;

    public bool RequiresSecureAggregation => account.Policy.RequiresSecureAggregation;

    public bool RequiresNoise => account.Policy is not { Scope: null, MinimumNoiseMultiplier: null, MaximumEpsilon: null };

    public KnownSites Sites { get; }

    private double Delta => account.Policy.Delta ?? DefaultDelta;

    private string UnitOfSamples => PrivacyUnit.Of(PrivacyScope.Samples, hasGroups);

    /// <summary>Returns the options with the maximum epsilon that the device has stored, unless they name another.</summary>
    /// <exception cref="FederatedException">The stored account is damaged.</exception>
    public static FederatedClientOptions AddStoredBudget(FederatedClientOptions options)
    {
        DevicePolicy stored = Load(Path.Combine(options.StateDirectory, FileName), new()).Policy;
        return options with { Policy = options.Policy with { MaximumEpsilon = options.Policy.MaximumEpsilon ?? stored.MaximumEpsilon } };
    }

    /// <summary>Enters a training. Call it before any authenticated call, from which the coordinator learns the device's unit.</summary>
    /// <exception cref="FederatedException">The device has protected another unit in this training.</exception>
    public void JoinRun(int number)
    {
        // Rounds by row and rounds by group add up to a guarantee for neither.
        if (account.Training is { } earlier && earlier.Run == number && earlier.Unit != UnitOfSamples)
        {
            throw new FederatedException(
                $"this training has protected each {earlier.Unit} of this site so far, and would now protect each {UnitOfSamples}: "
                + "restore --group-column as it was, or ask the coordinator for a --new-run");
        }

        run = number;
    }

    /// <summary>Checks a task against the policy, and records its cost on disk before the device trains for it.</summary>
    /// <exception cref="FederatedException">The task offers less protection than the policy requires.</exception>
    public void Approve(TrainingTask task)
    {
        sent?.Protection = task.Protection ?? new();
        DevicePolicy policy = account.Policy;
        if (policy.RequiresSecureAggregation)
        {
            CheckSum(task, policy);
            Sites.Admit(task.Protection!.Sum);
        }

        if (task.Protection?.Steps is not null)
        {
            checkRowPrivacy?.Invoke();
            checkRowPrivacy = null;
        }

        if (RequiresNoise) ApproveNoise(task, policy);

        // Only an approved task fixes the unit, so that a refused device can come back with another.
        if (task.Protection?.Steps is not null && run is { } number && account.Training?.Run != number)
        {
            Save(account with { Training = new(number, UnitOfSamples) });
        }
    }

    private void ApproveNoise(TrainingTask task, DevicePolicy policy)
    {
        Release release = ReleaseOf(task);
        // Costs under different definitions of neighbouring data do not add up.
        foreach (PrivacyScope? required in (PrivacyScope?[])[policy.Scope, account.Spent.FirstOrDefault()?.Scope])
        {
            if (required is not { } scope || scope == release.Scope) continue;
            throw Refusal(task, $"it has privacy for {Name(release.Scope)}, and this device's policy or account is for {Name(scope)}");
        }

        if (Unit is { } unit && unit != release.Unit)
        {
            throw Refusal(
                task, $"it would protect each {release.Unit}, but this device's epsilon of {Epsilon:0.####} was spent per {unit}: "
                + $"train per {unit} again, or delete {path} to begin another account");
        }

        if (release.NoiseMultiplier < policy.MinimumNoiseMultiplier)
        {
            throw Refusal(
                task, $"its noise multiplier is {release.NoiseMultiplier:0.####}, below the minimum of {policy.MinimumNoiseMultiplier}"
                + HintFor(release));
        }

        if (policy.MaximumEpsilon is { } maximum) Spend(task, release, maximum);
    }

    private void Spend(TrainingTask task, Release release, double maximum)
    {
        double epsilon = accountant.CostWith(release.ToMechanism(), release.Steps, Delta).Epsilon;
        if (!(epsilon <= maximum))
        {
            throw Refusal(
                task, $"it would raise this device's epsilon from {Epsilon:0.####} to {epsilon:0.####} per {release.Unit} at delta "
                + $"{Delta}, above its maximum of {maximum}{HintFor(release)}");
        }

        // The noise varies with the size of a secure sum, so an entry for each change would grow with the rounds.
        ILookup<bool, Release> isAlike = account.Spent.ToLookup(earlier => earlier with { Steps = release.Steps } == release);
        long steps = release.Steps + isAlike[true].Sum(static earlier => earlier.Steps);
        Save(account with { Spent = [.. isAlike[false], release with { Steps = steps }] });
        accountant.Spend(release.ToMechanism(), release.Steps);
        Measure();
    }

    private void Measure() => Epsilon = account.Policy.MaximumEpsilon is null ? null : accountant.CostAt(Delta).Epsilon;

    private static void CheckSum(TrainingTask task, DevicePolicy policy)
    {
        SecureSum sum = task.Protection?.Sum
            ?? throw Refusal(task, "it has no secure aggregation, which this device requires: start the server with --secure-aggregation");
        if (sum.AssumesHonestServer && policy.ThreatModel == ThreatModel.Active)
        {
            throw Refusal(task, "its secure sum withstands only an honest-but-curious server, and this device's threat model is active");
        }

        if (SizeOf(sum) < policy.MinimumSumClients)
        {
            throw Refusal(task, $"its secure sum has {SizeOf(sum)} clients, and this device requires {policy.MinimumSumClients}");
        }
    }

    /// <summary>Returns the protection that the device can vouch for. Client sampling does not count: the coordinator sees it.</summary>
    private Release ReleaseOf(TrainingTask task)
    {
        (Release release, double clip) = task.Protection switch
        {
            { Steps: { } steps } => (
                new Release(PrivacyScope.Samples, steps.SamplingRate, steps.Multiplier, steps.Count) { IsByGroup = hasGroups }, steps.Clip),
            { Noise: { IsLocal: true } noise } => (
                new Release(PrivacyScope.Updates, 1, noise.Multiplier, RoundPrivacy.AccountedSteps(PrivacyScope.Updates, 1)), noise.Clip),
            // Members that only the coordinator vouches for may be its own, and add no noise.
            { Noise: { } noise, Sum: { } sum } => (
                new Release(
                    PrivacyScope.Clients, 1, noise.Multiplier * (knowsMembers ? 1 : Math.Sqrt(UpdateNoise.Surplus / SizeOf(sum))), 1),
                noise.Clip),
            _ => throw Refusal(
                task, "the device would add no noise: start the server with --privacy samples, --privacy updates, or --privacy clients "
                + "and --secure-aggregation"),
        };
        return release.IsValid() && clip is >= SmallestClip and < FixedPointSum.Limit
            ? release
            : throw Refusal(
                task, $"a noise multiplier of {release.NoiseMultiplier:0.####}, a sampling rate of {release.SamplingRate}, {release.Steps} "
                + $"steps and a clipping norm of {clip} give no guarantee{HintFor(release)}");
    }

    private string HintFor(Release release) => release.Scope == PrivacyScope.Clients && !knowsMembers
        ? " (without a list of members, only this device's share of the noise counts)"
        : "";

    private static Account Load(string path, RenyiAccountant accountant)
    {
        if (!File.Exists(path)) return new Account(new DevicePolicy(), []);
        try
        {
            Account? stored = JsonSerializer.Deserialize(File.ReadAllBytes(path), AccountJson.Default.Account);
            if (stored is not { Policy: not null, Spent: not null } || !stored.Spent.All(static release => release?.IsValid() == true))
            {
                throw new JsonException("a field is missing or out of range");
            }

            foreach (Release release in stored.Spent) accountant.Spend(release.ToMechanism(), release.Steps);
            return stored;
        }
        catch (Exception error) when (error is JsonException or ArgumentException)
        {
            throw new FederatedException(
                $"the device's privacy account {path} is damaged ({error.Message}): restore it from a backup; deleting it forgets the "
                + "epsilon that was spent", error);
        }
    }

    private void Save(Account next)
    {
        DeviceFiles.Write(path, file => JsonSerializer.Serialize(file, next, AccountJson.Default.Account), ownerOnly: true);
        account = next;
    }

    private static int SizeOf(SecureSum sum) => sum.Members.DistinctBy(static member => member.Client).Count();

    private static string Name(PrivacyScope scope) => JsonSerializer.Serialize(scope, AccountJson.Default.PrivacyScope);

    private static FederatedException Refusal(TrainingTask task, string reason) =>
        new($"this device's policy refuses {(task.Round < 0 ? "the statistics of its rows" : $"round {task.Round}")}: {reason}");

    /// <summary>The content of <c>privacy.json</c>.</summary>
    private sealed record Account(DevicePolicy Policy, Release[] Spent)
    {
        /// <summary>The latest training with the privacy of samples; null for none.</summary>
        [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
        public TrainingUnit? Training { get; init; }
    }

    private sealed record TrainingUnit(int Run, string Unit);

    /// <summary>Steps of a sampled Gaussian mechanism of sensitivity 1.</summary>
    private sealed record Release(PrivacyScope Scope, double SamplingRate, double NoiseMultiplier, long Steps)
    {
        [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
        public bool IsByGroup { get; init; }

        [JsonIgnore]
        public string Unit => PrivacyUnit.Of(Scope, IsByGroup);

        public bool IsValid() =>
            SamplingRate is > 0 and <= 1 && NoiseMultiplier is >= SampledGaussian.LeastNoise and < double.PositiveInfinity && Steps > 0;

        public SampledGaussian ToMechanism() => new(SamplingRate, NoiseMultiplier);
    }

    [JsonSerializable(typeof(Account))]
    private sealed partial class AccountJson : JsonSerializerContext;
}
