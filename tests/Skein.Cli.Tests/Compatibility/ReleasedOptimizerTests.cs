using Skein.TestKit;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>A resumed run continues Adam's stored state. During a warm-up, the losses would hardly change without that state.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedOptimizerTests : IDisposable
{
    // No recipe has a lower second beta.
    private const double LeastDecay = 0.9;

    private readonly string before = Environment.CurrentDirectory;
    private ReleaseScenario? scenario;

    public void Dispose()
    {
        Environment.CurrentDirectory = before;
        scenario?.Dispose();
    }

    [Theory]
    [InlineData("a12f0976/single")]
    [InlineData("e6fa931b/anomaly")]
    [InlineData("e6fa931b/window")]
    [InlineData("331e1596/large-table")]
    [InlineData("d7e8ddf9/small-table")]
    [InlineData("347dc2e8/built-in-language-model")]
    [InlineData("347dc2e8/fine-tuning-on-texts")]
    [InlineData("347dc2e8/streamed-images")]
    [InlineData("de4c4759/muon")]
    [InlineData("de4c4759/pretraining")]
    [InlineData("583eea65/floor")]
    public async Task The_next_checkpoint_continues_the_released_counters_and_second_moments(string name)
    {
        scenario = new ReleaseScenario(name);
        Environment.CurrentDirectory = scenario.Folder;
        RecordedCommand resume = scenario.For("test").Single(static command => command.Command.Contains(" --resume "));
        var storage = new FolderStorage("run/checkpoints");
        Checkpoint released = Checkpoint.Open(storage);

        await InProcess.SucceedsAsync([.. resume.Arguments(), "--checkpoint-every", "1", "--checkpoint-sync", "--keep", "100"]);

        using var scope = NewDisposeScope();
        Checkpoint next = Checkpoint.Open(storage, released.Index.Step + 1);
        Assert.All(ListState(".step"), part => Assert.Equal(released.Read(part)!.ToDouble() + 1, next.Read(part)!.ToDouble()));
        Assert.All(ListState(".exp_avg_sq"), part => Assert.True(next.Read(part)!.ge(LeastDecay * released.Read(part)!).all().ToBoolean()));

        string[] ListState(string suffix)
        {
            IEnumerable<string> all = released.Index.Tensors.Select(static tensor => tensor.Name);
            string[] names = [.. all.Where(part => part.StartsWith("optimizer.") && part.EndsWith(suffix))];
            Assert.NotEmpty(names);
            return names;
        }
    }
}
