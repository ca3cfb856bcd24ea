using System.Globalization;
using FsCheck;
using FsCheck.Fluent;
using Skein.Hosting.Observability.Dashboard;

namespace Skein.Hosting.Tests.Dashboards;

/// <summary>What is drawn of a file of metrics tells the truth, however little of it is in memory.</summary>
public sealed class MetricFileTests : IDisposable
{
    private readonly string path = Path.GetTempFileName();

    public void Dispose() => File.Delete(path);

    [Fact]
    [Trait("Tier", "Full")]
    public void Curves_keep_the_extremes_of_the_steps_that_are_asked_for()
    {
        Arbitrary<(int[] Values, int From, int Length, int Points)> cases = (
            from values in Gen.Choose(-1000, 1000).ArrayOf().Where(static values => values.Length > 0)
            from times in Gen.Choose(1, 60)
            let all = Enumerable.Repeat(values, times).SelectMany(static part => part).ToArray()
            from first in Gen.Choose(1, all.Length)
            from length in Gen.Choose(1, all.Length)
            from points in Gen.Choose(10, 50)
            select (all, first, length, points)).ToArbitrary();
        Prop.ForAll(cases, one =>
        {
            File.WriteAllLines(path, one.Values.Select(static (value, at) => Line(at + 1, value)));
            // So few that most of it has to be read again.
            var file = new MetricFile(path, detail: 16);
            while (file.ReadOn()) { }

            int to = Math.Min(one.From + one.Length - 1, one.Values.Length);
            MetricCurves curves = file.Curves(["loss"], one.From, to, one.Points);
            MetricCurve loss = curves.Curves["loss"];
            int[] asked = one.Values[(one.From - 1)..to];
            // The first and the last point may stand for steps beside them as well.
            int first = (int)Math.Max(one.From - (one.From % curves.Width), 1);
            int last = (int)Math.Min(to - (to % curves.Width) + curves.Width - 1, one.Values.Length);
            int[] drawn = one.Values[(first - 1)..last];
            Assert.InRange((loss.Low ?? loss.Mean).Min()!.Value, drawn.Min(), asked.Min());
            Assert.InRange((loss.High ?? loss.Mean).Max()!.Value, asked.Max(), drawn.Max());
            Assert.InRange(curves.Steps.Count, 1, one.Points);
            Assert.True(curves.Steps.Zip(curves.Steps.Skip(1)).All(static pair => pair.First < pair.Second));
        }).QuickCheckThrowOnFailure();
    }

    [Theory]
    [InlineData(16)]
    [InlineData(1024)]
    public void The_throughput_of_several_steps_is_their_samples_over_their_time(int detail)
    {
        // Four steps of 10 samples take 0.1 + 0.1 + 0.1 + 1.7 seconds.
        File.WriteAllLines(path, Enumerable.Range(4, 400).Select(static step => step % 4 == 3
            ? $$"""{"step":{{step}},"samples":10,"step_seconds":1.7,"samples_per_second":5.88}"""
            : $$"""{"step":{{step}},"samples":10,"step_seconds":0.1,"samples_per_second":100}"""));
        var file = new MetricFile(path, detail);
        while (file.ReadOn()) { }

        MetricCurve rate = file.Curves(["samples_per_second"], 4, 403, points: 60).Curves["samples_per_second"];

        Assert.All(rate.Mean, static mean => Assert.Equal(20, mean!.Value, 0.01));
    }

    [Fact]
    public void Wide_buckets_keep_extremes_means_and_sums()
    {
        var series = new MetricSeries(capacity: 8);
        for (int step = 1; step <= 1000; step++) series.Add(step, step == 777 ? 5000 : step);
        Assert.Equal(128, series.Width);
        MetricBucket[] buckets = series.Buckets.ToArray();
        Assert.Equal([1, 128, 256, 384, 512, 640, 768, 896], buckets.Select(static bucket => (int)bucket.Low));
        Assert.Equal(5000, buckets.Max(static bucket => bucket.High));
        Assert.Equal(500_500 - 777 + 5000, series.Sum);
        Assert.Equal(series.Sum, buckets.Sum(static bucket => (double)bucket.Mean * bucket.Count), 1.0);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_foreign_file_without_lines_is_passed_over_piece_by_piece()
    {
        // It takes no space on disk.
        using (FileStream made = File.OpenWrite(path)) made.SetLength(200 << 20);
        File.AppendAllText(path, "\n" + Line(1, 5) + "\n");
        var file = new MetricFile(path, detail: 16);
        Assert.True(file.ReadOn());
        Assert.InRange(file.Read, 0.3, 0.35);
        while (file.ReadOn()) { }

        Assert.Contains("loss", file.Names(withZeros: true));
    }

    [Fact]
    public void A_file_is_read_as_it_grows_is_cut_and_begins_anew()
    {
        var file = new MetricFile(path, detail: 64);
        Assert.False(file.ReadOn());
        File.WriteAllText(path, $"{Line(1, 5)}\nnothing of ours\n[1,2]\n{Line(2, 7)[..12]}");
        while (file.ReadOn()) { }

        Assert.Equal([5], Values());
        File.AppendAllText(path, $"{Line(2, 7)[12..]}\n");
        while (file.ReadOn()) { }

        Assert.Equal([5, 7], Values());
        File.WriteAllText(path, $"{Line(1, 9)}\n");
        while (file.ReadOn()) { }

        Assert.Equal([9], Values());
        // Nobody has looked while it was shorter.
        File.WriteAllBytes(path, [.. "{\"step\":1,\"loss\":3}\n{\"step\":2,\""u8, 0xFF, .. "\":1}\n{\"step\":3,\"loss\":4}\n"u8]);
        while (file.ReadOn()) { }

        Assert.Equal([3, 4], Values());

        IEnumerable<int> Values() => file.Curves(["loss"], 0, long.MaxValue, 100).Curves["loss"].Mean.Select(static value => (int)value!);
    }

    [Fact]
    public void Time_goes_on_when_another_process_goes_on_with_the_training()
    {
        File.WriteAllLines(path, Enumerable.Range(1, 20).Select(static step => string.Create(
            CultureInfo.InvariantCulture, $$"""{"step":{{step}},"loss":1,"elapsed_seconds":{{(step <= 10 ? step : step - 10)}}}""")));
        var file = new MetricFile(path, detail: 64);
        while (file.ReadOn()) { }

        Assert.Equal(Enumerable.Range(1, 20).Select(static second => (float)second), file.Curves(["loss"], 0, 100, 100).Seconds);
        Assert.Equal(15, file.StepAt(14.5));
    }

    private static string Line(int step, int loss) => $$"""{"step":{{step}},"loss":{{loss}},"samples":48}""";
}
