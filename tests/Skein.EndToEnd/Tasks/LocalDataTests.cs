using System.Text.Json.Nodes;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Two launchers in separate folders, as hosts that share no disk.</summary>
[Trait("Part", "clusters")]
public sealed class LocalDataTests : IDisposable
{
    private const string Train = "train data --target y --model trees --trees 5 --run-dir run";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-hosts-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Hosts_with_their_own_files_train_and_predict_like_one_process_with_all_files()
    {
        var random = new Random(1);
        for (int host = 0; host < 2; host++)
        {
            // Too many rows to be gathered on every rank.
            string[] lines = ["shop,x,y", .. Enumerable.Range(0, 30_000 + (host * 20_000))
                .Select(_ => (Shop: (host * 5) + random.Next(5), X: random.Next(1_000_000)))
                .Select(static row => $"s{row.Shop},{row.X},{(row.Shop * 10) + (row.X / 50_000)}")];
            foreach (string place in (string[])[$"{host}", "all"])
            {
                Directory.CreateDirectory(PathOf($"{place}/data"));
                await File.WriteAllLinesAsync(PathOf($"{place}/data/{host}.csv"), lines, TestContext.Current.CancellationToken);
            }
        }

        const string Predict = "predict ../all/run data --output out.csv";
        await RunAsync("all", Train);
        await RunAsync("all", Predict);
        Assert.Contains("--local-data", (await OnHostsAsync(Train, exitCode: 2))[0], StringComparison.Ordinal);
        await OnHostsAsync($"{Train} --local-data");
        await OnHostsAsync($"{Predict} --local-data");

        Assert.Equal(LossOf("all"), LossOf("0"), 1e-5 * LossOf("all"));
        Assert.Equal(Rows("all/out.csv"), Rows("0/out.csv/part-00000.csv").Concat(Rows("1/out.csv/part-00001.csv")));

        IEnumerable<string> Rows(string file) => File.ReadLines(PathOf(file)).Skip(1);

        double LossOf(string host) => (double)JsonNode.Parse(File.ReadAllText(PathOf($"{host}/run/summary.json")))!["test_loss"]!;
    }

    [Fact]
    public async Task New_files_are_ignored_until_the_run_has_finished_on_any_host()
    {
        const string Job = $"{Train} --local-data --checkpoint-every 1", Listing = "run/checkpoints/data-files.json";
        WriteRows("0", first: 0);
        WriteRows("1", first: 100);
        await OnHostsAsync($"{Job} --pause-at 0.5");
        // As if the second host had been rank 0 until now.
        Directory.CreateDirectory(PathOf("1/run/checkpoints/step-00000001"));
        foreach (string file in (string[])[Listing, "run/checkpoints/step-00000001/index.json"])
        {
            File.Copy(PathOf($"0/{file}"), PathOf($"1/{file}"));
        }

        WriteRows("1", first: 200);

        Assert.Contains("stays with the 1 file", (await OnHostsAsync($"{Job} --resume"))[1], StringComparison.Ordinal);
        Assert.Contains("--init-from", string.Concat(await OnHostsAsync($"{Job} --resume --max-steps 9", exitCode: 2)));

        void WriteRows(string host, int first)
        {
            Directory.CreateDirectory(PathOf($"{host}/data"));
            IEnumerable<string> rows = Enumerable.Range(first, 100).Select(static row => $"{row * 37 % 307}.5,{row * 37 % 307 / 3}.5");
            File.WriteAllLines(PathOf($"{host}/data/{first}.csv"), ["x,y", .. rows]);
        }
    }

    // With these, the ranks would never connect to each other, so only their launcher's store can compare them.
    [Theory]
    [InlineData("--transport", "tcp")]
    [InlineData("--strategy", "gossip --gossip push", Traits = ["Duration", "Long"])]
    public async Task Hosts_that_would_connect_differently_are_refused_by_name(string option, string value)
    {
        string launch = $"launch -n 1 --nodes 2 --rendezvous 127.0.0.1:{LoopbackPorts.Free()}";
        string[] folders = [Directory.CreateDirectory(PathOf("0")).FullName, Directory.CreateDirectory(PathOf("1")).FullName];

        string[] outputs = await Task.WhenAll(
            RunAsync("0", $"{launch} --node-rank 0 -- SKEIN train digits", exitCode: 2),
            RunAsync("1", $"{launch} --node-rank 1 -- SKEIN train digits {option} {value}", exitCode: 2));

        MessageAssert.Names($"but rank 1 has…{option} {value.Split(' ')[0]}", outputs[1]);
        Assert.Empty(folders.SelectMany(Directory.GetFileSystemEntries));
    }

    private string PathOf(string name) => Path.Combine(folder, name);

    private Task<string[]> OnHostsAsync(string command, int exitCode = 0)
    {
        string launch = $"launch -n 1 --nodes 2 --rendezvous 127.0.0.1:{LoopbackPorts.Free()}";
        return Task.WhenAll(
            Enumerable.Range(0, 2).Select(host => RunAsync($"{host}", $"{launch} --node-rank {host} -- SKEIN {command}", exitCode)));
    }

    private async Task<string> RunAsync(string host, string command, int exitCode = 0)
    {
        string[] words = [.. $"SKEIN {command}".Split(' ').SelectMany(static word => word == "SKEIN" ? SkeinProcess.Command : [word])];
        await using var process = SkeinProcess.StartIn(PathOf(host), words[0], [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1))], words[1..]);
        int code = await process.ExitAsync();
        string output = string.Join('\n', [.. process.Output, .. process.Errors]);
        Assert.True(code == exitCode, $"exit code {code}: {output}");
        return output;
    }
}
