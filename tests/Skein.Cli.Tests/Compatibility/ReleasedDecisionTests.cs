using System.Security.Cryptography;
using System.Text.Json.Nodes;
using Skein.TestKit;
using Skein.Training.CustomLoops;
using Skein.Training.Loop;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>A resume uses a release's records. It would pass over those that it cannot read, and so no other test would notice.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedDecisionTests : IDisposable
{
    // No reader knows this field, so an entry keeps it only until the run decides again.
    private const string Mark = "is_released";

    private readonly string before = Environment.CurrentDirectory;
    private ReleaseScenario? scenario;

    public void Dispose()
    {
        Environment.CurrentDirectory = before;
        scenario?.Dispose();
    }

    [Theory]
    [InlineData("decided-table", "stopping table")]
    [InlineData("decided-blend", "blend table")]
    [InlineData("decided-forecast", "forecast")]
    [InlineData("decided-interactions", "interactions")]
    [InlineData("decided-images", "input samples")]
    [InlineData("decided-text", "passages tokenizer")]
    public async Task A_resumed_run_decides_nothing_again(string name, string entries) =>
        Assert.Equal(entries.Split(' '), await ListRetainedAsync(name, static _ => { }));

    [Fact]
    public async Task An_entry_that_cannot_be_read_is_seen_to_be_decided_again() =>
        Assert.Empty(await ListRetainedAsync("decided-interactions", static entry => entry["cutoff"] = "late"));

    [Fact]
    public void A_host_gets_the_file_that_a_loop_has_saved()
    {
        ReleaseScenario files = Enter("saved-files");

        new SavedFiles(LauncherCheckpoints.Open("run"), "run", "saved-files.json").Restore();

        string hash = Convert.ToHexStringLower(SHA256.HashData(File.ReadAllBytes("model.bin")));
        Assert.Equal(files.For("file").Single().Output.GetString(), hash);
    }

    private async Task<string[]> ListRetainedAsync(string name, Action<JsonNode> change)
    {
        const string stored = "run/checkpoints/decisions.json";
        RecordedCommand resume = Enter(name).For("test").Single(static command => command.Command.Contains(" --resume"));
        JsonNode decisions = JsonNode.Parse(await File.ReadAllTextAsync(stored))!;
        foreach ((_, JsonNode? entry) in decisions["entries"]!.AsObject())
        {
            entry![Mark] = true;
            change(entry);
        }

        await File.WriteAllTextAsync(stored, decisions.ToJsonString());
        await InProcess.SucceedsAsync(resume.Arguments());

        JsonObject finished = JsonNode.Parse(await File.ReadAllTextAsync("run/decisions.json"))!["entries"]!.AsObject();
        return [.. from entry in finished where IsRetained(entry.Key, entry.Value!) select entry.Key];

        // A table's entry is always written anew, but names the build that has made it.
        bool IsRetained(string key, JsonNode entry) =>
            entry["build"] is { } build ? JsonNode.DeepEquals(build, decisions["entries"]![key]!["build"]) : entry[Mark] is not null;
    }

    private ReleaseScenario Enter(string name)
    {
        scenario = new ReleaseScenario($"eee8a3ee/{name}");
        Environment.CurrentDirectory = scenario.Folder;
        return scenario;
    }
}
