using MathNet.Numerics.Distributions;
using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Client;

/// <summary>
/// Checks the rest of a private run against a device's policy, so that the device spends nothing on a run that it cannot finish. The device
/// computes the cost itself, from the coordinator's <see cref="PrivacyPlan"/>. A false plan cannot exceed the device's limit, because
/// <see cref="PolicyGuard"/> also checks each message.
/// </summary>
/// <remarks>The final score need not be affordable, because a device that skips it still gets the model.</remarks>
internal sealed class RemainingRun
{
    // Under sampling, the chance that a device is selected for more rounds than it has set its budget aside for.
    private const double OverrunChance = 1e-3;

    // One release with this noise costs an epsilon of about 0.06. A smaller budget is not worth advising.
    private const double LargestUsefulNoise = 50;

    private const int FewestInSum = 3;

    private readonly PrivacyAccount account;
    private readonly PrivacyPlan plan;
    private readonly DeviceNoise noise;
    private readonly TrainingTask? task;
    private readonly bool hasSpent;

    /// <param name="account">The device's policy, and what it has spent.</param>
    /// <param name="run">The coordinator's <see cref="FederationInfo.Run"/>.</param>
    /// <param name="noise">The device's view of the noise.</param>
    /// <param name="plan">The coordinator's announcement.</param>
    /// <param name="task">The round or query that the device is about to answer; null before it has one.</param>
    public RemainingRun(PrivacyAccount account, int run, DeviceNoise noise, PrivacyPlan plan, TrainingTask? task)
    {
        this.account = account;
        this.noise = noise;
        this.plan = plan;
        this.task = task;
        hasSpent = account.NoisyRun == run;
    }

    private bool IsInRound => task is { Round: > 0 };

    private bool IsInStatistics => task is { Round: < 0 and > ScoringMember.FirstQuery };

    private int Sites => Math.Max(plan.Sites, DeviceNoise.CountMembers(task?.Protection?.Sum));

    private double SelectionRate => plan.SelectionRate is > 0 and < 1 ? plan.SelectionRate : 1;

    // The rounds that have ended, and the task's.
    private int EarlierRounds => IsInRound ? task!.Round : plan.CompletedRounds;

    private int LaterRounds => Math.Max(0, plan.LastRound - Math.Max(0, EarlierRounds));

    // A device that has spent in this run has answered the first query.
    private int LaterQueries => hasSpent ? 0 : Math.Max(0, plan.Queries - CurrentQueries);

    private int CurrentQueries => IsInStatistics ? 1 : 0;

    /// <summary>Returns the options with which a restarted coordinator would suit a device; null if the device knows none.</summary>
    public static string? DescribeRestart(PolicyRefusal refusal)
    {
        if (refusal.Rounds > 0) return $"--rounds {refusal.Rounds}";
        if (!refusal.HasTargetEpsilon) return null;
        string budget = FormattableString.Invariant($"--new-run --target-epsilon {refusal.TargetEpsilon}");
        return refusal.HasDelta ? FormattableString.Invariant($"{budget} --delta {refusal.Delta}") : budget;
    }

    /// <exception cref="FederatedException">The rounds have too little noise, or cost more than the device has left.</exception>
    public void Check()
    {
        // The device may have paid for the open round already. Its next task shows that.
        if (task is null && hasSpent && plan.HasOpenRound) return;
        if (task is null && LaterRounds == 0) return;

        // A run without the kind of noise that the policy requires is refused at its first message.
        Release? round = FindRelease(plan.Round, (int)Math.Ceiling(Sites * SelectionRate));
        if (round is null || account.FindOtherScope(round) is not null || account.FindOtherUnit(round) is not null) return;
        if (noise.FindShortfall(round, account.Policy) is { } shortfall) throw Refuse(shortfall, new PolicyRefusal());
        if (account.Policy.MaximumEpsilon is { } maximum) CheckBudget(round, maximum);
    }

    private static double RoundUp(double epsilon) => Math.Ceiling(epsilon * 100) / 100;

    private static void Spend(RenyiAccountant accountant, Release? release, int times = 1)
    {
        if (release is not null) accountant.Spend(release.ToMechanism(), release.Steps * times);
    }

    private void CheckBudget(Release round, double maximum)
    {
        RenyiAccountant accountant = account.CreateAccountant(round);
        double before = accountant.CostAt(account.Delta).Epsilon;
        Spend(accountant, FindRelease(task?.Protection, DeviceNoise.CountMembers(task?.Protection?.Sum)));
        Spend(accountant, FindRelease(plan.Query, Sites), LaterQueries);
        double after = CostWith(LaterRounds);
        if (after <= maximum) return;

        int lastRound = EarlierRounds + Bisection.FindLargest(LaterRounds, rounds => CostWith(rounds) <= maximum);
        if (IsInRound && CostWith(0) > maximum) lastRound--;
        PolicyRefusal refusal = hasSpent && lastRound > 0 ? new() { Rounds = lastRound } : ProposeBudget(round, maximum);
        refusal.ExceedsBudget = true;

        // The advised limit lets the device take part in the score too.
        Spend(accountant, FindRelease(plan.Score, Sites));
        string limit = FormattableString.Invariant($"--max-epsilon {RoundUp(CostWith(LaterRounds))}");
        string restart = DescribeRestart(refusal) is { } options
            ? $", or have the coordinator restart skein federated server with {options}"
            : "";
        throw Refuse(
            $"{DescribeMessages()} would raise this device's epsilon from {before:0.####} to {after:0.####} per {round.Unit} at delta "
            + $"{account.Delta}, above its maximum of {maximum}{noise.Explain(round)}. To take part, pass {limit} "
            + $"({nameof(DevicePolicy)}.{nameof(DevicePolicy.MaximumEpsilon)} in a program){restart}",
            refusal);

        double CostWith(int rounds) => rounds == 0
            ? accountant.CostAt(account.Delta).Epsilon
            : accountant.CostWith(round.ToMechanism(), round.Steps * CountSelections(rounds), account.Delta).Epsilon;
    }

    /// <summary>Returns the largest budget of a new run that the device can afford, if there is one.</summary>
    private PolicyRefusal ProposeBudget(Release round, double maximum)
    {
        var refusal = new PolicyRefusal();
        // The coordinator's budget would count the sampling of clients and the other members' noise, which the device does not.
        if (round.Scope == PrivacyScope.Clients && !(noise.KnowsMembers && SelectionRate == 1)) return refusal;
        double delta = account.Delta;
        if (delta != plan.Delta) refusal.Delta = delta;
        RenyiAccountant spent = account.CreateAccountant(round);
        if (spent.CostAt(delta).Epsilon == 0)
        {
            refusal.TargetEpsilon = maximum;
        }
        else if (spent.CostWith(new SampledGaussian(1, LargestUsefulNoise), 1, delta).Epsilon <= maximum)
        {
            // Of all runs with a given epsilon, one Gaussian release adds the most to an account.
            double multiplier = PrivacyAccountant.NoiseFor(() => account.CreateAccountant(round), 1, 1, delta, maximum);
            double epsilon = new RenyiAccountant().CostWith(new SampledGaussian(1, multiplier), 1, delta).Epsilon;
            refusal.TargetEpsilon = Math.Floor(epsilon * 100) / 100;
        }

        return refusal;
    }

    /// <summary>Returns how many of so many rounds, 1 or more, select the device, at most.</summary>
    private int CountSelections(int rounds) => SelectionRate == 1
        ? rounds
        : 1 + Bisection.FindLargest(rounds - 1, count => 1 - Binomial.CDF(SelectionRate, rounds, count) > OverrunChance);

    private string DescribeMessages()
    {
        int current = IsInRound ? 1 : 0;
        int selected = current + (LaterRounds == 0 ? 0 : CountSelections(LaterRounds));
        int remaining = current + LaterRounds;
        string rounds = remaining == 1 ? "the remaining round" : $"the remaining {remaining} rounds";
        if (selected < remaining) rounds = $"up to {selected} of {rounds}";
        return IsInStatistics || LaterQueries > 0 ? $"the column statistics and {rounds}" : rounds;
    }

    private Release? FindRelease(Protection? protection, int members) =>
        noise.FindRelease(protection, Math.Max(FewestInSum, members)) is { } release && release.IsValid() ? release : null;

    private FederatedException Refuse(string reason, PolicyRefusal refusal) =>
        new($"this device's policy refuses {(hasSpent ? "the rest of the run" : "the run, and has spent nothing on it")}: {reason}")
        {
            Refusal = refusal,
            PrecedesWork = task is null,
        };
}
