using System.Text;
using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.Data;

namespace Skein.Cli.Tests;

/// <summary>Commands on a Delta Lake table that has kept the last 200 of its 20,000 commits, behind Azure's API on loopback.</summary>
[Trait("Tier", "Full")]
public sealed class NightlyLakeTests : IAsyncLifetime
{
    private const string Variable = "AZURE_STORAGE_CONNECTION_STRING", Data = "az://store/sales";
    private const string Schema = """{"fields":[{"name":"x","type":"double"},{"name":"y","type":"double"}]}""";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-nightly-").FullName;
    private readonly string? before = Environment.GetEnvironmentVariable(Variable);
    private BlobServer server = null!;

    public async ValueTask InitializeAsync()
    {
        server = await BlobServer.StartAsync();
        Environment.SetEnvironmentVariable(Variable, server.ConnectionString);
        File.WriteAllLines($"{folder}/t.csv", ["x,y", .. Enumerable.Range(0, 100).Select(static n => $"{n}.5,{n + (n % 7)}.25")]);
        await InProcess.SucceedsAsync("data", "convert", $"{folder}/t.csv", $"{folder}/t.parquet");
        Put("part.parquet", File.ReadAllBytes($"{folder}/t.parquet"));
        for (int version = 19_800; version < 20_000; version++) PutLog($"{version:D20}.json", new { commitInfo = new { } });
        PutLog(
            $"{19_990:D20}.checkpoint.{Guid.Empty}.json", new { protocol = new { minReaderVersion = 1 } },
            new { metaData = new { schemaString = Schema } }, new { add = new { path = "part.parquet" } });
        PutLog("_last_checkpoint", new { version = 19_990, numOfAddFiles = 1 });
    }

    public async ValueTask DisposeAsync()
    {
        Environment.SetEnvironmentVariable(Variable, before);
        await server.DisposeAsync();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task Commands_list_the_end_of_the_log_and_an_empty_table_replaces_the_predictions()
    {
        string run = $"{folder}/run", output = $"{folder}/scores.parquet";
        string[] train = ["train", Data, "--target", "y", "--model", "linear", "--max-steps", "2", "--run-dir"];
        string[] predict = ["predict", run, Data, "--output", output, "--copy", "x"];
        Assert.Equal((31, 104), await CountListingsAsync([.. train, run]));
        Assert.Equal((31, 104), await CountListingsAsync(predict));
        Assert.Equal(100, TableProfile.Infer(Table.Open(output)).Rows);

        PutLog($"{20_000:D20}.json", new { remove = new { path = "part.parquet" } });
        Assert.Contains("has no rows in version 20000", string.Concat(await InProcess.SucceedsAsync(predict)));
        var scores = Table.Open(output);
        Assert.Equal(["x", "prediction"], scores.ColumnNames);
        Assert.Equal(0, TableProfile.Infer(scores).Rows);
        await InProcess.RefusesAsync("version 20000 of … has no rows to train on…", [.. train, $"{folder}/empty"]);
    }

    private async Task<(int Requests, int Entries)> CountListingsAsync(string[] command)
    {
        server.Listings.Clear();
        await InProcess.SucceedsAsync(command);
        return (server.Listings.Count, server.Listings.Sum());
    }

    private void PutLog(string name, params object[] lines) =>
        Put($"_delta_log/{name}", Encoding.UTF8.GetBytes(string.Join('\n', lines.Select(static line => JsonSerializer.Serialize(line)))));

    private void Put(string name, byte[] content) =>
        server.Blobs = server.Blobs.SetItem($"sales/{name}", new(content, $"\"{Guid.NewGuid():N}\"", "Mon, 01 Jan 2024 00:00:00 GMT"));
}
