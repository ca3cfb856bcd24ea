using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;

namespace Skein.Federated.Tests.Privacy;

/// <summary>The sensitivity and the cost of the noisy sums for a threshold and a score.</summary>
public sealed class ScorePrivacyTests
{
    public static MatrixTheoryData<int, PrivacyScope> Queries => new([0, 2, 3], Enum.GetValues<PrivacyScope>());

    [Theory]
    [MemberData(nameof(Queries))]
    public void No_protected_unit_moves_an_answer_by_more_than_the_sensitivity(int classes, PrivacyScope scope)
    {
        var asked = new CompactQuery(classes, Positive: 1, Baseline: -9, [-1, 0, 1], IsCalibration: false, new(scope, 1, IsSecure: false));
        var query = CompactQuery.Parse(asked.ToJson());
        ScoredRow[] others = scope == PrivacyScope.Samples ? [new(0, 0), new(1, 1)] : [];
        int[] groups = [.. Enumerable.Range(1, others.Length), .. new int[50]];
        foreach (float output in (float[])[float.NaN, float.NegativeInfinity, 1e30f])
        {
            long[] with = query.Sum([.. others, .. Enumerable.Repeat(new ScoredRow(output, 1), 50)], groups);

            double squares = with.Zip(query.Sum(others), static (after, before) => Math.Pow(after - before, 2)).Sum();
            Assert.InRange(Math.Sqrt(squares) / asked.Noise!.Scale, 0.99, 1);
        }
    }

    [Theory]
    [InlineData(100, 1)]
    [InlineData(1000, 5)]
    [InlineData(100_000, 20)]
    public void The_scores_of_all_published_models_cost_what_was_charged(int devices, int expectedScores)
    {
        var budget = new ScoreBudget(new(PrivacyScope.Clients, 3, IsSecure: false));
        RenyiAccountant real = new(), charged = new();
        charged.Spend(new SampledGaussian(1, 3), 1);
        double spent = 0;
        int scores = 0;

        // The run is continued after its planned end.
        for (int model = 1; model <= 25; model++)
        {
            if (budget.Allot(Math.Min(1, model / 20.0), spent, queries: 2, devices, unitsPerDevice: 1) is not { } noise) continue;
            real.Spend(new SampledGaussian(1, noise.Multiplier), 2);
            spent += 2 * budget.ShareOf(noise);
            scores++;
        }

        Assert.Equal(expectedScores, scores);
        Assert.Equal(charged.CostAt(1e-5).Epsilon, real.CostAt(1e-5).Epsilon, 1e-9);
    }

    [Fact]
    public void Epsilon_includes_the_score_once_also_after_a_resume_and_in_an_audit()
    {
        var truth = new RenyiAccountant();
        truth.Spend(new SampledGaussian(1, 5), 1);
        truth.Spend(new SampledGaussian(0.5, 2), 2);
        ClientPrivacy first = Create(), resumed = Create();
        first.Draw(10, 0.5);
        resumed.Resume([first.Round!], 0.5, 10);
        resumed.Draw(10, 0.5);

        Assert.Equal(truth.CostAt(1e-5).Epsilon, resumed.Round!.Epsilon, 1e-12);
        Assert.Equal(resumed.Round.Epsilon, RoundPrivacy.Recompute([first.Round!, resumed.Round])[1].Epsilon, 1e-12);

        static ClientPrivacy Create() => new(2, 1e-5) { ScoreNoise = new StatisticsNoise(PrivacyScope.Clients, 5, IsSecure: false) };
    }
}
