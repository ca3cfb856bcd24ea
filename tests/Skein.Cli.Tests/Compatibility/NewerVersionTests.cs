using System.Text;
using System.Text.RegularExpressions;
using Skein.Core.Files;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>A file of a later version is refused by name, and stays as it is.</summary>
public sealed partial class NewerVersionTests
{
    private const string Index = "run/checkpoints/step-00000004/index.json";
    private const string Marker = $"run/{StoredFormat.MarkerName}";

    [Theory]
    [InlineData("single", Index, "train hospitals --optimizer adamw --resume --run-dir other --checkpoint-dir run/checkpoints")]
    [InlineData("single", Index, "checkpoint inspect run")]
    [InlineData("single", Marker, "train hospitals --optimizer adamw --max-steps 8 --resume --run-dir run")]
    [InlineData("run-directory", Marker, "diagnose run")]
    [InlineData("run-directory", Marker, "top run")]
    [InlineData("run-directory", Marker, "plot run")]
    [InlineData("elastic", Marker, "replay run")]
    [InlineData("language-model", Marker, "generate run --prompt 1")]
    [InlineData("run-directory", "run/rank-0.trace", "trace summary run")]
    [InlineData("failed-run", "run/rank-0.recorder", "recorder run")]
    [InlineData("ledger", "run/ledger.jsonl", "federated audit run")]
    [InlineData("federated", "server/format.json", "federated server --workload hospitals --state server --run-dir other")]
    [InlineData(
        "federated", "device-0/format.json",
        "federated client --workload hospitals --state device-0 --server https://127.0.0.1:1 --token-file server/enrolment.token")]
    public async Task A_newer_file_is_refused_with_its_name_and_version(string name, string file, string command)
    {
        using var scenario = new ReleaseScenario($"a12f0976/{name}");
        string path = scenario.PathOf(file), before = Environment.CurrentDirectory;
        string text = File.Exists(path) ? File.ReadAllText(path, Encoding.Latin1) : """{"version":1}""";
        text = Version().IsMatch(text) ? Version().Replace(text, "\"version\":9", 1) : text.Replace("{\"round", "{\"version\":9,\"round");
        File.WriteAllText(path, text, Encoding.Latin1);
        // With one rank's file still readable, the command would warn and show that rank.
        foreach (string other in Directory.GetFiles(scenario.PathOf("run"), "rank-1.*")) File.Delete(other);
        string[] files = Directory.GetFiles(Path.GetDirectoryName(path)!);

        Environment.CurrentDirectory = scenario.Folder;
        try
        {
            (int code, _, string[] errors) = await InProcess.RunAsync(command.Split(' '));
            Assert.NotEqual(0, code);
            Assert.Contains(errors, line => line.Contains(Path.GetFileName(file)) && BothVersions().IsMatch(line));
        }
        finally
        {
            Environment.CurrentDirectory = before;
        }

        Assert.Equal(text, File.ReadAllText(path, Encoding.Latin1));
        Assert.Equal(files, Directory.GetFiles(Path.GetDirectoryName(path)!));
    }

    [GeneratedRegex("\"version\":\\d")]
    private static partial Regex Version();

    [GeneratedRegex(@"version 9\b.*version [1-8]\b")]
    private static partial Regex BothVersions();
}
