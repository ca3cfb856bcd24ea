using Microsoft.Extensions.Time.Testing;
using Skein.Edge.Federation;

namespace Skein.Export.Tests.Edge;

public sealed class RecordExpiryTests : IDisposable
{
    private readonly string path = Path.GetTempFileName();

    public void Dispose() => File.Delete(path);

    [Fact]
    public void Old_records_leave_the_disk_together_with_the_undated_ones_of_a_release()
    {
        var clock = new FakeTimeProvider();
        File.WriteAllText(path, "{\"a\":\"undated\"}\n");
        using var log = new RecordLog(path, clock);
        log.Append([new() { ["a"] = "old" }]);
        clock.Advance(TimeSpan.FromDays(10));
        log.Append([new() { ["a"] = "young" }]);

        Assert.Equal(0, log.Expire(TimeSpan.FromDays(11)));
        Assert.Equal(2, log.Expire(TimeSpan.FromDays(10)));
        log.Append([new() { ["a"] = "later" }]);
        Assert.Equal(["young", "later"], log.ReadFrom(0).Select(static line => Assert.Single(line.Record!).Value));

        Assert.Equal(2, log.Expire(TimeSpan.Zero));
        Assert.Equal(0, new FileInfo(path).Length);
        Assert.False(log.HasRecord.IsCompleted);
    }
}
