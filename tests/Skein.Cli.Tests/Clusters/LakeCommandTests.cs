using System.Text.Json;
using Azure.Storage.Blobs;
using Skein.Collectives;
using Skein.Data.Prediction;
using Skein.Jobs.Replay;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>A Delta Lake table and a run directory in Azurite.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class LakeCommandTests : IDisposable
{
    private const string Variable = "AZURE_STORAGE_CONNECTION_STRING";
    private const string Data = "az://lake/sales", Run = $"abfss://lake@{AzuriteServer.Account}.dfs.core.windows.net/run";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-lake-").FullName;
    private readonly string? before = Environment.GetEnvironmentVariable(Variable);

    public void Dispose()
    {
        Environment.SetEnvironmentVariable(Variable, before);
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_resumed_run_keeps_its_version_and_other_commands_read_the_current_one()
    {
        await using AzuriteServer? server = await AzuriteServer.StartAsync();
        Assert.SkipWhen(server is null, AzuriteServer.Missing);
        Environment.SetEnvironmentVariable(Variable, AzuriteServer.Connection(server.Port));
        var container = new BlobContainerClient(
            AzuriteServer.Connection(server.Port), "lake", new BlobClientOptions(BlobClientOptions.ServiceVersion.V2021_12_02));
        await container.CreateAsync();
        const string Schema = """{"fields":[{"name":"x","type":"double"},{"name":"y","type":"double"}]}""";
        await CommitAsync(0, 100, new { protocol = new { minReaderVersion = 1 } }, new { metaData = new { schemaString = Schema } });
        string[] train = ["train", Data, "--target", "y", "--model", "linear", "--checkpoint-every", "2"];
        JsonElement whole = await NewTaskTests.JsonAsync([.. train, "--run-dir", $"{folder}/whole", "--max-steps", "4"]);

        await CommitAsync(1, 60, new { remove = new { path = "0.parquet" } });
        JsonElement resumed = await NewTaskTests.JsonAsync(
            [.. train, "--run-dir", Run, "--max-steps", "4", "--resume-from", $"{folder}/whole/checkpoints/step-00000002"]);
        Assert.Equal($"{whole.GetProperty("parameter_checksum")}", $"{resumed.GetProperty("parameter_checksum")}");
        resumed = await NewTaskTests.JsonAsync([.. train, "--run-dir", Run, "--max-steps", "6", "--resume"]);
        Assert.Equal((0, 4), Versioned(resumed, "resumed_from_step"));
        Assert.Equal((1, 60), Versioned(await NewTaskTests.JsonAsync("evaluate", Run, Data), "rows"));
        Assert.Equal((1, 60), Versioned(await NewTaskTests.JsonAsync("data", "inspect", Data), "rows"));
        const string Web = $"https://{AzuriteServer.Account}.blob.core.windows.net/lake";
        Assert.Equal((1, 60), Versioned(await NewTaskTests.JsonAsync("evaluate", $"{Web}/run", $"{Web}/s%61les"), "rows"));
        await InProcess.RefusesAsync("…AZURE_STORAGE_SAS_TOKEN…", "data", "inspect", $"{Web}/sales?sv=1&sig=secret");
        // A fifth of the 100 rows of the run's version.
        Assert.Equal(20, (await NewTaskTests.JsonAsync("export", Run, "--output", $"{folder}/m.onnx")).GetProperty("rows").GetInt32());

        Assert.Equal(ExitCodes.Done, (await new JobReplay($"{folder}/whole").RunAsync(NewTaskTests.Runner)).ExitCode);

        await container.UploadBlobAsync("scores.csv", new BinaryData("prediction\n1\n"));
        using Predictor predictor = TrainedModel.LoadPredictor($"{folder}/whole");
        Ranks.Run(2, TransportKind.Tcp, group => Assert.Equal(60, group.Predict(predictor, Data, "az://lake/scores.csv")));
        Assert.Equal(60, (await NewTaskTests.JsonAsync("data", "inspect", "az://lake/scores.csv")).GetProperty("rows").GetInt32());

        await container.GetBlobClient("sales/1.parquet").UploadAsync(BinaryData.Empty, overwrite: true);
        await InProcess.RefusesAsync("…needs 1.parquet, which is empty…", "data", "inspect", Data);

        await container.DeleteBlobAsync("sales/0.parquet");
        (int code, _, string[] errors) = await InProcess.RunAsync([.. train, "--run-dir", Run, "--resume"]);
        Assert.Equal(ExitCodes.BadUsage, code);
        Assert.Contains("needs 0.parquet", errors[^1]);

        static (int, int) Versioned(JsonElement json, string field) =>
            (json.GetProperty("data_version").GetInt32(), json.GetProperty(field).GetInt32());

        async Task CommitAsync(int version, int rows, params object[] actions)
        {
            string path = $"{version}.parquet";
            IEnumerable<int> numbers = Enumerable.Range(100 * version, rows);
            File.WriteAllLines($"{folder}/t.csv", ["x,y", .. numbers.Select(static n => $"{n}.5,{n + (n % 7)}.25")]);
            await NewTaskTests.JsonAsync("data", "convert", $"{folder}/t.csv", $"{folder}/{path}");
            await container.GetBlobClient($"sales/{path}").UploadAsync($"{folder}/{path}");
            string lines = string.Join('\n', actions.Append(new { add = new { path } }).Select(one => JsonSerializer.Serialize(one)));
            await container.UploadBlobAsync($"sales/_delta_log/{version:D20}.json", new BinaryData(lines));
        }
    }
}
