using Skein.Jobs.Settings;
using Skein.TestKit;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Two releases oriented the boxes of rotated photos differently under data rules 2, and the runs of both resume.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedPhotoTests
{
    // From the checkpoints that e6fa931b and 331e1596 wrote for these photos, which are too large to store.
    private const uint BySize = 221100154, ByEvidence = 2369515879;

    [Theory]
    [InlineData(null, BySize)]
    [InlineData(BySize, BySize)]
    [InlineData(ByEvidence, ByEvidence)]
    public async Task A_run_keeps_the_boxes_of_its_checkpoint(uint? resumed, uint expected)
    {
        using var files = new ReleaseScenario("e6fa931b/rotated-photos");
        var spec = new JobSpec { Workload = files.PathOf("photos"), Task = "detection", ImageSize = 32, DataRules = 2 };

        using TaskData data = DataChoice.TaskOf(spec).Prepare(spec.ToTaskOptions() with { ReadResumedChecksum = () => resumed });
        await data.LoadAsync(TestContext.Current.CancellationToken);

        Assert.Equal(expected, data.Identity.Checksum);
        Assert.Equal(expected == BySize, data.Report.Any(static line => line.Contains("misplace", StringComparison.Ordinal)));
    }
}
