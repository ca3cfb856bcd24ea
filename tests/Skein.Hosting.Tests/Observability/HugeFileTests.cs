using Skein.Core.Files;
using Skein.Hosting.Observability;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

/// <summary>Files of a run directory that have grown past any sensible size; sparse, so they take no space.</summary>
public sealed class HugeFileTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-huge-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("config.json")]
    [InlineData("summary.json")]
    [InlineData("format.json")]
    [InlineData("metrics.jsonl")]
    [InlineData("membership.jsonl")]
    [InlineData("faults.jsonl")]
    [InlineData("checkpoints.jsonl")]
    [Trait("Tier", "Full")]
    public void A_huge_file_is_refused_by_name(string name)
    {
        string path = Path.Combine(directory, name);
        File.WriteAllText(Path.Combine(directory, "metrics.jsonl"), "{\"step\":1,\"loss\":2}\n");
        using (FileStream file = File.OpenWrite(path)) file.SetLength(3L << 30);
        var error = Assert.Throws<InvalidDataException>(() => name switch
        {
            "metrics.jsonl" => StepSeries.Read(directory, "loss"),
            "membership.jsonl" => RunTimeline.Generations(directory),
            "faults.jsonl" => RunTimeline.Faults(directory),
            "checkpoints.jsonl" => RunTimeline.Checkpoints(directory),
            _ => (object)RunState.Read(directory),
        });
        MessageAssert.Names($"{path}…{BoundedFile.DefaultLimit}", error.Message);
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public void An_endless_device_is_refused()
    {
        Assert.Throws<InvalidDataException>(() => BoundedFile.ReadAllBytes("/dev/zero", 100_000));
        Assert.Throws<InvalidDataException>(() => BoundedFile.ReadLines("/dev/zero").First());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Files_within_the_limits_are_read_as_the_runtime_reads_them()
    {
        string path = Path.Combine(directory, "lines");
        var random = new Random(1);
        for (int round = 0; round < 30; round++)
        {
            File.WriteAllText(path, new string(random.GetItems<char>("aé\r\n", random.Next(40_000))));
            Assert.Equal(File.ReadAllLines(path), BoundedFile.ReadLines(path), StringComparer.Ordinal);
            Assert.Equal(File.ReadAllBytes(path), BoundedFile.ReadAllBytes(path, (int)new FileInfo(path).Length));
        }
    }
}
