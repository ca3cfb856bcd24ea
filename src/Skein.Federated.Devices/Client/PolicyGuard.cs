using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.Accounting;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Devices;

/// <summary>Enforces a <see cref="DevicePolicy"/> on the coordinator's tasks, and keeps the device's own privacy account on disk.</summary>
internal sealed class PolicyGuard
{
    private const string FileName = "privacy.json";

    // With a smaller norm, the noise could underflow in single precision.
    private const double SmallestClip = 1e-12;

    // Under a maximum, each task asks for the total, and an accountant keeps its integrals.
    private readonly Dictionary<(PrivacyScope, string), RenyiAccountant> accountants = [];
    private readonly string path;
    private readonly bool knowsMembers, hasGroups;
    private readonly SentRecord? sent;
    private readonly Func<int, int>? countRemainingRounds;
    private Action? checkRowPrivacy;
    private PrivacyAccount account;
    private int? run;

    /// <summary>Loads the device's account, and discards an undelivered update that was made under another policy.</summary>
    /// <exception cref="FederatedException">The stored account is damaged, or <see cref="JoinRun"/> refuses.</exception>
    public PolicyGuard(FederatedClientOptions options, DeviceState state)
    {
        (path, knowsMembers) = (Path.Combine(options.StateDirectory, FileName), options.Members is not null);
        sent = options.Sent;
        Sites = new KnownSites(options);
        hasGroups = options.HasGroups;
        countRemainingRounds = options.CountRemainingRounds;
        checkRowPrivacy = options.CheckRowPrivacy;
        account = PrivacyAccount.Load(path);
        if (options.Run is { } joined) JoinRun(joined);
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
                Spending is { } spent ? $"{spent.Epsilon:0.####} per {spent.Unit}" : "nothing");
        }

        state.Forget();
        Save(account with { Policy = policy });
    }

    /// <inheritdoc cref="DeviceClient.Epsilon"/>
    public double? Epsilon => Spending?.Epsilon ?? (account.Policy.MaximumEpsilon is null ? null : 0);

    /// <summary>The total that covers the current training; null if none does. Another thread may read it while the device runs.</summary>
    public Spending? Spending => account.Measure(Run);

    public bool RequiresSecureAggregation => account.Policy.RequiresSecureAggregation;

    public bool RequiresNoise => account.Policy is not { Scope: null, MinimumNoiseMultiplier: null, MaximumEpsilon: null };

    public KnownSites Sites { get; }

    private int Run => run ?? 0;

    private string UnitOfSamples => PrivacyUnit.Of(PrivacyScope.Samples, hasGroups);

    /// <summary>Returns the options with the maximum epsilon that the device has stored, unless they name another.</summary>
    /// <exception cref="FederatedException">The stored account is damaged.</exception>
    public static FederatedClientOptions AddStoredBudget(FederatedClientOptions options)
    {
        DevicePolicy stored = PrivacyAccount.Load(Path.Combine(options.StateDirectory, FileName)).Policy;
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

    /// <summary>Checks a task against the policy, and records its cost on disk.</summary>
    /// <exception cref="FederatedException">The task offers less protection than the policy requires.</exception>
    public void Approve(TrainingTask task) => Charge(Check(task));

    /// <summary>Checks a task, and returns the cost to <see cref="Charge"/> before its result leaves; null if it has no noise.</summary>
    /// <exception cref="FederatedException">The task offers less protection than the policy requires.</exception>
    public Release? Check(TrainingTask task)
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

        (Release? release, double clip) = FindRelease(task);
        bool givesGuarantee = release?.IsValid() == true && clip is >= SmallestClip and < FixedPointSum.Limit;
        if (RequiresNoise && !givesGuarantee) throw RefuseMissingNoise(task, release, clip);
        if (RequiresNoise) CheckNoise(task, release!, policy);

        PrivacyAccount next = givesGuarantee ? account : account with { ExactRun = Run };
        // Only an approved task fixes the unit, so that a refused device can come back with another.
        if (task.Protection?.Steps is not null && run is { } number) next = next with { Training = new(number, UnitOfSamples) };
        if (next != account) Save(next);
        return givesGuarantee ? release : null;
    }

    /// <summary>Records a checked task's cost on disk.</summary>
    public void Charge(Release? cost)
    {
        if (cost is null) return;
        Save(account.Add(cost, Run));
        accountants.GetValueOrDefault(cost.Kind)?.Spend(cost.ToMechanism(), cost.Steps);
    }

    /// <summary>Records the coordinator's figure for the training, if the device's own noise has not covered its part.</summary>
    public void Record(PrivacyStatement statement)
    {
        if (account.ExactRun == Run) Save(account.Add(new StatedCost(Run, statement.Unit, statement.Epsilon, statement.Delta)));
    }

    private void CheckNoise(TrainingTask task, Release release, DevicePolicy policy)
    {
        // Costs under different definitions of neighbouring data do not add up.
        Release? limited = account.FirstLimited;
        foreach (PrivacyScope? required in (PrivacyScope?[])[policy.Scope, limited?.Scope])
        {
            if (required is not { } scope || scope == release.Scope) continue;
            throw Refusal(
                task, $"it has privacy for {PrivacyAccount.NameScope(release.Scope)}, and this device's policy or account is for "
                + PrivacyAccount.NameScope(scope));
        }

        if (limited?.Unit is { } unit && unit != release.Unit)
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

        if (policy.MaximumEpsilon is { } maximum) CheckBudget(task, release, maximum);
    }

    private void CheckBudget(TrainingTask task, Release release, double maximum)
    {
        if (!accountants.TryGetValue(release.Kind, out RenyiAccountant? accountant))
        {
            accountants[release.Kind] = accountant = account.CreateAccountant(release);
        }

        double delta = account.Delta;
        // A site spends nothing on a run that it could not finish.
        int rounds = countRemainingRounds?.Invoke(task.Round) ?? 1;
        double epsilon = accountant.CostWith(release.ToMechanism(), release.Steps * rounds, delta).Epsilon;
        if (epsilon <= maximum) return;
        string subject = rounds == 1 ? "it" : $"the remaining {rounds} rounds";
        throw Refusal(
            task, $"{subject} would raise this device's epsilon from {accountant.CostAt(delta).Epsilon:0.####} to {epsilon:0.####} per "
            + $"{release.Unit} at delta {delta}, above its maximum of {maximum}{HintFor(release)}; to take part, raise --max-epsilon, or "
            + "have the coordinator lower --target-epsilon");
    }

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
    private (Release? Release, double Clip) FindRelease(TrainingTask task) => task.Protection switch
    {
        { Steps: { } steps } => (
            new Release(PrivacyScope.Samples, steps.SamplingRate, steps.Multiplier, steps.Count) { IsByGroup = hasGroups }, steps.Clip),
        { Noise: { IsLocal: true } noise } => (
            new Release(PrivacyScope.Updates, 1, noise.Multiplier, RoundPrivacy.AccountedSteps(PrivacyScope.Updates, 1)), noise.Clip),
        // Members that only the coordinator vouches for may be its own, and add no noise.
        { Noise: { } noise, Sum: { } sum } => (
            new Release(PrivacyScope.Clients, 1, noise.Multiplier * (knowsMembers ? 1 : Math.Sqrt(UpdateNoise.Surplus / SizeOf(sum))), 1),
            noise.Clip),
        _ => (null, 0),
    };

    private FederatedException RefuseMissingNoise(TrainingTask task, Release? release, double clip) => Refusal(task, release is null
        ? "the device would add no noise: start the server with --privacy samples, --privacy updates, or --privacy clients and "
            + "--secure-aggregation"
        : $"a noise multiplier of {release.NoiseMultiplier:0.####}, a sampling rate of {release.SamplingRate}, {release.Steps} steps and a "
            + $"clipping norm of {clip} give no guarantee{HintFor(release)}");

    private string HintFor(Release release) => release.Scope == PrivacyScope.Clients && !knowsMembers
        ? " (without a list of members, only this device's share of the noise counts)"
        : "";

    private void Save(PrivacyAccount next)
    {
        next.Save(path);
        account = next;
    }

    private static int SizeOf(SecureSum sum) => sum.Members.DistinctBy(static member => member.Client).Count();

    private static FederatedException Refusal(TrainingTask task, string reason) =>
        new($"this device's policy refuses {(task.Round < 0 ? "the statistics of its rows" : $"round {task.Round}")}: {reason}");
}
