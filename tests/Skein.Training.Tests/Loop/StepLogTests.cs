using System.Collections.Concurrent;
using System.Text;
using System.Text.Json;
using Skein.Training.Telemetry;

namespace Skein.Training.Tests;

public class StepLogTests
{
    [Fact]
    public void Without_batches_a_line_is_there_when_its_step_is_over()
    {
        using var file = new Pieces();
        var log = new StepLog(file);
        for (int step = 1; step <= 100; step++)
        {
            log.Add(Step(step));
            Assert.Equal(step, file.Written.Count);
        }
    }

    [Fact]
    public void Batches_have_every_line_once_with_its_own_numbers_and_come_though_no_step_follows()
    {
        const int steps = 2000;
        using var file = new Pieces();
        long sent = 0;
        var log = new StepLog(file, () => sent) { IsBatched = true };
        for (int step = 1; step <= steps; step++)
        {
            sent += step;
            log.Add(Step(step));
        }

        var lines = new List<JsonElement>();
        int pieces = 0;
        for (; lines.Count < steps; pieces++)
        {
            Assert.True(file.Written.TryTake(out string? piece, TimeSpan.FromSeconds(60)), $"only {lines.Count} lines have come");
            lines.AddRange(piece.TrimEnd('\n').Split('\n').Select(static line => JsonElement.Parse(line)));
        }

        Assert.InRange(pieces, 1, steps / 2);
        Assert.All(["step", "loss", "bytes_sent"], name =>
            Assert.Equal(Enumerable.Range(1, steps), lines.Select(line => line.GetProperty(name).GetInt32())));
    }

    [Fact]
    public void A_garbage_collection_is_booked_on_its_step()
    {
        using var file = new Pieces();
        TimeSpan first = GC.GetTotalPauseDuration();
        var log = new StepLog(file);
        log.Add(Step(1));
        TimeSpan before = GC.GetTotalPauseDuration();
        GC.Collect(0);
        TimeSpan min = GC.GetTotalPauseDuration() - before;
        log.Add(Step(2));
        // Other tests of this process have collections too.
        TimeSpan max = GC.GetTotalPauseDuration() - first;
        double booked = JsonElement.Parse(file.Written.Last()).GetProperty("gc_pause_seconds").GetDouble();
        Assert.InRange(booked, min.TotalSeconds - 1e-6, max.TotalSeconds + 1e-6);
    }

    [Fact]
    public void The_processor_time_of_a_long_first_step_is_not_taken_for_that_of_the_next()
    {
        using var file = new Pieces();
        TimeSpan before = Environment.CpuUsage.TotalTime;
        var log = new StepLog(file);
        while (Environment.CpuUsage.TotalTime - before < TimeSpan.FromMilliseconds(50)) Thread.SpinWait(1000);
        for (int step = 1; step <= 60; step++) log.Add(Step(step));
        double used = (Environment.CpuUsage.TotalTime - before).TotalSeconds;
        // A mean stands for twice as many steps at most as it was measured of.
        Assert.InRange(file.Written.Sum(static line => JsonElement.Parse(line).GetProperty("cpu_seconds").GetDouble()), 0.02, 2.1 * used);
    }

    private static StepInfo Step(int number) => new(number, 0, number, 48, 0.1, null, TimeSpan.Zero, TimeSpan.Zero);

    private sealed class Pieces : MemoryStream
    {
        public BlockingCollection<string> Written { get; } = [];

        public override void Write(byte[] buffer, int offset, int count) => Written.Add(Encoding.UTF8.GetString(buffer, offset, count));
    }
}
