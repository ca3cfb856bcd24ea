using System.Numerics.Tensors;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Schemas;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Privacy;
using Skein.Federated.Simulation;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Tasks;

namespace Skein.Cli.Tests;

/// <summary>The estimates from 1,000 devices of 12 rows, 6 % of them positive, under the noise of client-level privacy.</summary>
[Trait("Tier", "Full")]
public sealed class NoisyScoreTests
{
    private const int Devices = 1000, Trials = 20;

    private readonly Random random = new(1);
    private readonly CompactScoring scoring;

    public NoisyScoreTests()
    {
        var schema = new DataSchema
        {
            Target = new("alert", ColumnType.Category) { Values = ["no", "yes"] },
            Columns = [new("x", ColumnType.Number)],
        };
        var task = SchemaFederation.Of(new SimulationJob { Schema = schema, Model = "linear" });
        scoring = new(task, task.Agree(SimulatedStatistics.Compute(task.Plan!, [])));
    }

    // The multipliers are a tenth of an epsilon of 1, 3 and 8. Normal scores that lie d apart have an AUC of Φ(d / √2).
    [Theory]
    [InlineData(12.8, 1.2, 0.802, 0.15)]
    [InlineData(4.7, 1.2, 0.802, 0.06)]
    [InlineData(2.0, 1.2, 0.802, 0.035)]
    [InlineData(4.7, 0, 0.5, 0.06)]
    public void The_auc_is_near_the_truth_and_its_interval_covers_it(double multiplier, float distance, double truth, double meanError)
    {
        TaskScore[] scores = [.. Enumerable.Range(0, Trials).Select(_ => Estimate(multiplier, distance).Score).OfType<TaskScore>()];

        Assert.InRange(scores.Length, Trials / 2, Trials);
        Assert.InRange(scores.Average(score => Math.Abs(score.Metrics["auc"] - truth)), 0, meanError);
        Assert.InRange(scores.Count(score => score.Intervals!["auc"][0] > truth || score.Intervals["auc"][1] < truth), 0, 3);
    }

    // Three sites of 1,000 rows at an epsilon of 3, whose first histogram has wider bins.
    [Fact]
    public void The_auc_under_the_privacy_of_samples_is_not_biased()
    {
        var task = SchemaFederation.Of(new SimulationJob { Schema = PatientTable.Schema, Privacy = PatientTable.Privacy });
        CompactScoring ofSamples = new(task, task.Agree(SimulatedStatistics.Compute(task.Plan!, [])));
        CompactQuery first = ofSamples.Begin(hasNoise: true) with { Noise = new(PrivacyScope.Samples, 4.7, IsSecure: false) };

        double[] areas = [.. Enumerable.Range(0, Trials).Select(_ => Score()).OfType<TaskScore>().Select(static one => one.Metrics["auc"])];

        Assert.Equal(0.802, areas.Average(), 0.05);

        TaskScore? Score()
        {
            CompactOutcome found = ofSamples.Calibrate(first, AskSites(first, rows: 2400), devices: 3);
            Target target = ofSamples.Describe([.. found.Settings, .. found.Calibration]).ReadTarget();
            return CompactTotal.Of(found.Score, AskSites(found.Score, rows: 600), devices: 3).Score(target);
        }

        long[] AskSites(CompactQuery query, int rows)
        {
            var scores = new float[rows];
            new GaussianNoise(random.NextBytes).AddTo(scores, 1);
            int[] labels = [.. scores.Select(static (_, row) => row % 6 == 0 ? 1 : 0)];
            long[] total = query.Sum(scores.Zip(labels, static (score, label) => new ScoredRow(score + (1.2f * label) - 4, label)));
            query.Noise!.AddSimulated(total, devices: 3, random.NextBytes);
            return total;
        }
    }

    [Fact]
    public void Overwhelming_noise_gives_neither_a_threshold_nor_a_score() => Assert.Equal((null, null), Estimate(1000, distance: 1.2f));

    [Fact]
    public void One_lucky_positive_row_gives_a_wide_interval()
    {
        CompactQuery query = scoring.Begin(hasNoise: false);
        long[] total = query.Sum([new(3, 1), .. Enumerable.Repeat(new ScoredRow(-3, 0), 100)]);

        TaskScore score = CompactTotal.Of(query, total, devices: 1).Score(scoring.Describe([]).ReadTarget())!;

        Assert.Equal(1, score.Metrics["auc"]);
        Assert.InRange(score.Intervals!["auc"][0], 0, 0.5);
    }

    private (float? Threshold, TaskScore? Score) Estimate(double multiplier, float distance)
    {
        CompactQuery first = scoring.Begin(hasNoise: true) with { Noise = new(PrivacyScope.Clients, multiplier, IsSecure: false) };
        long[] total = Ask(first, distance, share: 0.8);
        (double[] settings, double[] calibration, CompactQuery second) = scoring.Calibrate(first, total, Devices);
        Target target = scoring.Describe([.. settings, .. calibration]).ReadTarget();
        return (target.Threshold, CompactTotal.Of(second, Ask(second, distance, share: 0.2), Devices).Score(target));
    }

    private long[] Ask(CompactQuery query, float distance, double share)
    {
        var scores = new float[12 * Devices];
        new GaussianNoise(random.NextBytes).AddTo(scores, 1);
        var total = new long[query.Length];
        foreach (float[] device in scores.Chunk(12))
        {
            IEnumerable<ScoredRow> rows =
                from score in device
                where random.NextDouble() < share
                let label = random.NextDouble() < 0.06 ? 1 : 0
                select new ScoredRow(score + (label * distance) - 4, label);
            TensorPrimitives.Add<long>(total, query.Sum(rows), total);
        }

        query.Noise!.AddSimulated(total, Devices, random.NextBytes);
        return total;
    }
}
