using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Runs;
using Skein.Hosting.Observability;

namespace Skein.Hosting.Tests.Observability;

/// <summary>Generated metrics of runs that spike, resume, or have a faulty rank.</summary>
public sealed class LongRunTests : IDisposable
{
    private readonly string run = Directory.CreateTempSubdirectory("skein-long-").FullName;
    private readonly Random random = new(1);

    private string Metrics => Path.Combine(run, "metrics.jsonl");

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Theory]
    [InlineData(5000, 3, "diverging-loss", "2950:3249")]
    [InlineData(3079, 3, "loss-spike", "2950:3079")]
    [InlineData(3050, 3, "loss-spike", "2950:3050")]
    [InlineData(3050, double.NaN, "non-finite-loss", "2950:3050")]
    [Trait("Tier", "Full")]
    public void A_spike_is_found_with_the_last_checkpoint_before_it(int last, double factor, string cause, string skipped)
    {
        AppendLosses(1, 5000, step => step >= 3050 && step <= last ? factor : 1);
        using var writer = new RunWriter(run);
        // An earlier rollback has superseded step 2500.
        foreach (int step in (int[])[1000, 2500, 2000, 3049, 4000])
        {
            writer.AddCheckpoint(step, 1, null);
            File.WriteAllText(Path.Combine(Directory.CreateDirectory($"{run}/checkpoints/step-{step:D8}").FullName, "index.json"), "{}");
        }

        Finding found = Assert.Single(Diagnosis.Of(run));
        Assert.Equal((cause, 3050), (found.Cause, found.SinceStep));
        Assert.EndsWith(
            $"skein train --config {run}/job.json --run-dir {run} --resume-from {run}/checkpoints/step-00002000 --skip-steps {skipped}",
            found.Remedy.Replace("\"", "", StringComparison.Ordinal), StringComparison.Ordinal);

        AppendLosses(2001, 5000, static _ => 1);
        Assert.Empty(Diagnosis.Of(run));
    }

    [Fact]
    public void The_remedy_says_that_a_checkpoint_in_another_bucket_may_be_gone()
    {
        AppendLosses(1, 100, static step => step == 100 ? double.NaN : 1);
        using var writer = new RunWriter(run);
        writer.AddCheckpoint(50, 1, "s3://saved/a");
        Assert.Contains("if s3://saved/a no longer has step 50", Assert.Single(Diagnosis.Of(run)).Remedy, StringComparison.Ordinal);
    }

    [Fact]
    public void A_job_on_functions_is_advised_no_option_that_it_refuses()
    {
        AppendLosses(1, 100, static step => step == 100 ? double.NaN : 1);
        File.WriteAllText(Path.Combine(run, RunFiles.Configuration), """{"on_functions":true,"learning_rate":0.5}""");
        string remedy = Assert.Single(Diagnosis.Of(run)).Remedy;
        Assert.EndsWith("a new run is needed: add --learning-rate 0.25 to lower the rate", remedy, StringComparison.Ordinal);
    }

    [Fact]
    public void A_spike_is_found_before_the_part_that_is_read_in_detail()
    {
        AppendLosses(1, 3000, static step => step is >= 2000 and < 2010 ? 3 : 1);
        using (FileStream file = File.OpenWrite(Metrics))
        {
            // Holes take no space.
            for (file.Position = 1 << 20; file.Position < 70 << 20; file.Position += 1 << 20) file.WriteByte((byte)'\n');
        }

        AppendLosses(3001, 3100, static _ => 1);
        Assert.Equal(3001, RunRecord.Read(run, null).DetailedSince);
        Assert.Equal(2000, Assert.Single(Diagnosis.Of(run)).SinceStep);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_leak_that_is_too_slow_to_show_in_the_latest_steps_is_found()
    {
        File.WriteAllLines(Metrics, Enumerable.Range(1, 100_000).Select(
            static step => $$"""{"step":{{step}},"loss":1,"step_seconds":1,"rss_bytes":{{400_000_000 + (3000 * step)}}}"""));
        Assert.Equal("leak", Assert.Single(Diagnosis.Of(run)).Cause);
    }

    [Fact]
    public void Hard_batches_are_no_spikes()
    {
        AppendLosses(1, 20_000, _ => 1 / Math.Sqrt(random.NextDouble()));
        Assert.Empty(Diagnosis.Of(run));
    }

    [Theory]
    [InlineData(5, 1, 32, true)]
    [InlineData(0, 1, 32, true)]
    [InlineData(1, 1, 32, false)]
    [InlineData(4, 1, 2, false)]
    [InlineData(5, 1.8, 32, false)]
    public void A_rank_is_named_only_if_neither_its_share_nor_its_data_explains_its_gradients(
        double norm, double loss, int samples, bool isNamed)
    {
        for (int rank = 0; rank < 16; rank++)
        {
            IEnumerable<int> steps = Enumerable.Range(1, 100).Select(static line => 100 * line);
            string path = rank == 0 ? Metrics : Path.Combine(run, RunFiles.RankMetrics(rank));
            int since = rank == 7 ? 6000 : int.MaxValue;
            File.WriteAllLines(path, steps.Select(step => step >= since ? Line(step, norm, loss, samples) : Line(step, 1, 1, 32)));
        }

        IReadOnlyList<Finding> findings = Diagnosis.Of(run);
        Assert.Equal(isNamed ? [("odd-gradients", 7)] : [], findings.Select(static found => (found.Cause, found.Rank)));
        if (isNamed) Assert.InRange(findings[0].SinceStep!.Value, 5800, 6200);

        string Line(int step, double size, double local, int count) => JsonSerializer.Serialize(
            new { step, loss = 1, own_gradient_loss = local * Noise(), own_samples = count, own_gradient_norm = size * Noise() });

        double Noise() => 0.5 + random.NextDouble();
    }

    [Theory]
    [InlineData("""{"step":7,"own_loss":9,"loss":1.5e-3,"cores":2}""")]
    [InlineData("""{"step": 7, "loss": null, "own_loss_is_finite": false}""")]
    [InlineData("""{"step":7,"aggregated_steps":3,"loss":null,"cores":2,"min":{"own_loss":0,"loss":1},"max":{"loss":4}}""")]
    [InlineData("""{"step":7,"test":{"loss":3},"cores":"two"}""")]
    [InlineData("""{"step":7,"loss":1{"step":8,"loss":2}""")]
    [InlineData("""{"step":7.5,"loss":NaN}""")]
    public void The_search_for_a_few_fields_agrees_with_the_json_reader_wherever_a_line_is_cut(string line)
    {
        string[] names = ["loss", "cores"];
        for (int length = 0; length <= line.Length; length++) Assert.Equal(Read(new(), length), Read(new(names), length));

        string? Read(MetricParser parser, int length)
        {
            if (!parser.Parse(Encoding.UTF8.GetBytes(line[..length]))) return null;
            IEnumerable<MetricValue> values = names.Select(parser.Find).OfType<MetricValue>().Select(static value => value with { Id = 0 });
            return $"{parser.Step} {parser.Steps} {parser.OwnLossIsFinite} {string.Join(' ', values)}";
        }
    }

    [Fact]
    public void Totals_count_each_attempt_once_and_nothing_before_a_new_start()
    {
        Assert.Equal((10, 1), EndAttempt(seconds: 10, resumes: true));
        Assert.Equal((40, 2), EndAttempt(seconds: 30, resumes: true));
        Assert.Equal((0, 0), EndAttempt(seconds: 5, resumes: false));
        Assert.Equal((7, 1), EndAttempt(seconds: 7, resumes: true));

        (double, int) EndAttempt(int seconds, bool resumes)
        {
            using var writer = new RunWriter(run);
            writer.Append(RunFiles.Metrics, new { Step = 1, ElapsedSeconds = seconds - 1 });
            writer.Append(RunFiles.Metrics, new { Step = 2, ElapsedSeconds = seconds });
            writer.AddCheckpoint(2, 1, null);
            JsonObject configuration = [];
            EarlierAttempts.Count(run, resumes).AddTo(configuration);
            writer.Write(RunFiles.Configuration, configuration);
            var totals = EarlierAttempts.Read(run);
            return (totals.WallSeconds, totals.Checkpoints);
        }
    }

    [Fact]
    public void An_error_in_the_log_of_an_earlier_attempt_is_no_finding()
    {
        AppendLosses(1, 50, static _ => 1);
        File.WriteAllLines(Path.Combine(run, "rank-0.log"), ["No space left on device", RunFiles.ResumeMark]);
        Assert.Empty(Diagnosis.Of(run));
    }

    private void AppendLosses(int first, int last, Func<int, double> factor) => File.AppendAllLines(
        Metrics,
        Enumerable.Range(first, last - first + 1)
            .Select(step => JsonSerializer.Serialize(new { step, loss = (2 + (8.0 / step)) * factor(step) }, RunWriter.Json)));
}
