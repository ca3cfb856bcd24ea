using System.Text.Json;
using Skein.Core.Runs;
using Skein.Training.Recording;
using Skein.Training.Reports;
using Skein.Training.Telemetry;

namespace Skein.Training.Tests;

public sealed class StepAggregationTests : IDisposable
{
    private static readonly TimeSpan StepTime = TimeSpan.FromMilliseconds(10);

    private readonly string directory = Directory.CreateTempSubdirectory("skein-aggregation-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public void An_hour_of_short_steps_takes_under_50_MB_and_loses_no_step()
    {
        const int steps = 360_000;
        JsonElement[] lines = Record(steps, written: 0, Loss);
        Assert.InRange(new DirectoryInfo(directory).GetFiles().Sum(static file => file.Length), 30e6, 50e6);
        Assert.Equal(Enumerable.Range(1, 5000).Select(Loss), lines.Take(5000).Select(static line => line.GetProperty("loss").GetSingle()));
        Assert.Equal(steps, lines.Sum(StepsOf));
        Assert.Equal(
            Enumerable.Range(1, steps).Sum(static step => (double)Loss(step)),
            lines.Sum(static line => line.GetProperty("loss").GetDouble() * StepsOf(line)), 0.1);

        static float Loss(int step) => 1 + (step % 7 / 10f);
    }

    [Fact]
    public void Spikes_and_NaN_keep_their_own_lines_and_other_extremes_are_kept()
    {
        JsonElement[] lines = Record(5000, written: 1 << 30, Loss);
        Assert.InRange(lines.Length, 300, 1500);
        Assert.Equal((1, 50), (StepsOf(Line(3000)), Line(3000).GetProperty("loss").GetDouble()));
        Assert.Equal((1, JsonValueKind.Null), (StepsOf(Line(4000)), Line(4000).GetProperty("loss").ValueKind));
        JsonElement dip = Line(3500);
        Assert.True(StepsOf(dip) > 1);
        Assert.Equal([0.25, 1], ((string[])["min", "max"]).Select(extreme => dip.GetProperty(extreme).GetProperty("loss").GetDouble()));
        Assert.Equal(1 - (0.75 / StepsOf(dip)), dip.GetProperty("loss").GetDouble(), 1e-6);

        JsonElement Line(int step) => lines.First(line => line.GetProperty("step").GetInt32() >= step);

        static float Loss(int step) => step switch { 3000 => 50, 3500 => 0.25f, 4000 => float.NaN, _ => 1 };
    }

    [Fact]
    public void A_loss_that_is_often_NaN_stays_within_the_budget_and_is_never_averaged_away()
    {
        JsonElement[] lines = Record(10_000, written: 1 << 30, static step => step % 3 == 0 ? float.NaN : 1);
        Assert.InRange(new FileInfo(Path.Combine(directory, "metrics.jsonl")).Length, 0, 1.6e6);
        Assert.All(lines, static line =>
        {
            int last = line.GetProperty("step").GetInt32();
            Assert.Equal(last % 3 < StepsOf(line), line.GetProperty("loss").ValueKind == JsonValueKind.Null);
        });
    }

    private static int StepsOf(JsonElement line) => line.TryGetProperty("aggregated_steps", out JsonElement steps) ? steps.GetInt32() : 1;

    private JsonElement[] Record(int steps, long written, Func<int, float> loss)
    {
        string path = Path.Combine(directory, "metrics.jsonl");
        var clock = new ManualClock();
        using (FileStream file = File.Create(path))
        using (var events = new TensorBoardWriter(directory))
        {
            var log = new StepLog(file, null, clock) { IsBatched = true, Aggregator = new(written), Copy = new StepEvents(events).Add };
            for (int step = 1; step <= steps; step++)
            {
                clock.Ticks += StepTime.Ticks;
                var phases = default(StepPhases) with { Forward = StepTime + TimeSpan.FromTicks(step % 13) };
                log.Add(new StepInfo(step, 0, loss(step), 48, 0.1, null, StepTime, default) { Phases = phases, OwnLoss = loss(step) });
            }

            log.Flush();
        }

        return [.. File.ReadLines(path).Select(static line => JsonElement.Parse(line))];
    }

    private sealed class ManualClock : TimeProvider
    {
        public long Ticks { get; set; }

        public override long TimestampFrequency => TimeSpan.TicksPerSecond;

        public override long GetTimestamp() => Ticks;
    }
}
