using System.Text.Json;
using Skein.Federated;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>A device's own files and a coordinator's state URL: what is refused, and whose figures are reported.</summary>
public sealed class FederatedInputTests : IDisposable
{
    private static readonly string Header = string.Join(',', Enumerable.Range(0, 30).Select(static column => $"m{column}")) + ",label";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-federated-input-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("train.csv", "0", "2")]
    [InlineData("train.csv", "0", "-100")]
    [InlineData("train.csv", "0", "0.5")]
    [InlineData("train.csv", "1e39", "1")]
    [InlineData("train.csv", "high", "1")]
    [InlineData("train.csv", "NA", "1")]
    [InlineData("test.csv", "0", "7")]
    public Task A_bad_row_is_refused_with_its_file_and_line(string file, string feature, string label)
    {
        File.WriteAllLines(PathOf("train.csv"), [Header, Row("0", "1")]);
        File.WriteAllLines(PathOf(file), [Header, .. Enumerable.Repeat(Row("0", "1"), 300), "", Row(feature, label), Row("0", "0")]);
        return DeviceRefusesAsync($"{PathOf(file)}, line 303…");
    }

    [Theory]
    [InlineData("m0")]
    [InlineData("label")]
    public Task A_test_file_without_a_column_is_refused(string column)
    {
        File.WriteAllLines(PathOf("train.csv"), [Header, Row("0", "1")]);
        File.WriteAllLines(PathOf("test.csv"), [Header.Replace(column, "other", StringComparison.Ordinal), Row("0", "1")]);
        return DeviceRefusesAsync($"{PathOf("test.csv")} has no column '{column}'…");
    }

    [Theory]
    [InlineData("mysql://skein:hunter2@127.0.0.1:1/db", "'mysql://'")]
    [InlineData("gs://bucket/state", "'gs://'")]
    [InlineData("jdbc:postgresql://127.0.0.1:1/db?password=hunter2", "scheme")]
    [InlineData("postgresql://skein:hunter2@127.0.0.1:1/db/x", "PGPASSWORD")]
    [InlineData("POSTGRES://skein@127.0.0.1:1/db?password=hunter2", "PGPASSWORD")]
    [InlineData("postgresql://skein:hunter2/x@127.0.0.1:1/db", "PGPASSWORD")]
    [InlineData("postgresql://skein@127.0.0.1:1/db?sslmode=required", "verify-full")]
    [InlineData("postgresql://skein@127.0.0.1:1/db?ssl_mode=require", "'ssl_mode'")]
    [InlineData("postgresql://skein@127.0.0.1:1", "database")]
    [InlineData("rediss://:hunter2@127.0.0.1:1/x", "SKEIN_REDIS_PASSWORD")]
    [InlineData("rediss://127.0.0.1:1/x?ssl_ca_certs=missing.pem", "ssl_ca_certs")]
    [InlineData("redis://127.0.0.1:1/x?ssl=true", "rediss://")]
    public async Task A_bad_state_url_is_refused_without_a_file_or_its_password(string url, string hint)
    {
        (int code, _, string[] errors) = await InProcess.RunAsync("federated", "server", "--state", url, "--run-dir", PathOf("run"));
        Assert.Equal(2, code);
        Assert.Contains(hint, Assert.Single(errors), StringComparison.Ordinal);
        Assert.DoesNotContain("hunter2", errors[0], StringComparison.Ordinal);
        Assert.Empty(Directory.GetFileSystemEntries(folder));

        (code, _, errors) = await InProcess.RunAsync("federated", "status", "--state", url);
        Assert.NotEqual(0, code);
        Assert.DoesNotContain("hunter2", Assert.Single(errors), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("--silo-port 70000")]
    [InlineData("--silo-address 0.0.0.0")]
    [InlineData("--silo-address host")]
    [InlineData("--max-client-weight 0")]
    [InlineData("--clients 300000")]
    public Task A_server_option_beyond_its_limit_is_refused(string options) =>
        InProcess.RefusesAsync($"…{options.Split(' ')[1]}…", ["federated", "server", .. options.Split(' ')]);

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    [Trait("Tier", "Full")]
    public async Task With_their_own_data_test_figures_come_from_the_named_devices_or_are_absent(bool hasTestData)
    {
        var server = InProcess.RunAsync(
            "federated", "server", "--workload", "hospitals", "--rounds", "2", "--min-clients", "1", "--listen", "127.0.0.1:0", "--json",
            "--state", PathOf("state"), "--run-dir", PathOf("run"));
        await Poll.UntilAsync(() => server.IsCompleted || File.Exists(PathOf("state/enrolment.token")));
        using JsonDocument access = JsonDocument.Parse(await File.ReadAllTextAsync(PathOf("state/operator.json")));

        // Identical features with one label in four different: any model that has learnt the majority scores 0.75.
        await File.WriteAllLinesAsync(PathOf("train.csv"), [Header, .. Enumerable.Repeat(Row("1", "1"), 30)]);
        await File.WriteAllLinesAsync(PathOf("test.csv"), [Header, .. Enumerable.Repeat(Row("1", "1"), 3), Row("1", "0")]);
        using InMemoryDataset train = TableFile.Read(PathOf("train.csv")), test = TableFile.Read(PathOf("test.csv"));
        Workload hospitals = Workload.Find("hospitals")!;
        var options = new FederatedClientOptions
        {
            Server = new Uri(access.RootElement.GetProperty("Address").GetString()!),
            TokenFile = PathOf("state/enrolment.token"),
            ServerCertificate = PathOf("state/server.crt"),
            StateDirectory = PathOf("device"),
            Client = 7,
            Name = "north clinic",
        };
        using var device = new FederatedClient(hospitals.CreateModel(hospitals.Models[0].Name, 0), hospitals.Loss, train, options)
        {
            TestData = hasTestData ? test : null,
        };
        await device.RunAsync();

        using JsonDocument result = JsonDocument.Parse((await server).Output[^1]);
        string[] fields = ["test_accuracy", "accuracy_history", "test_data", "client_ids", "client_names", "client_accuracies"];
        Assert.Equal(
            hasTestData ? """0.75 [0.75,0.75] "devices" [7] ["north clinic"] [0.75]""" : "null [null,null] null null null null",
            string.Join(' ', fields.Select(field => result.RootElement.GetProperty(field).GetRawText())));
        Assert.All(
            File.ReadLines(PathOf("run/metrics.jsonl")),
            static line => Assert.DoesNotContain("\"test_accuracy\":0", line, StringComparison.Ordinal));
    }

    private static string Row(string feature, string label) => string.Join(',', [.. Enumerable.Repeat(feature, 30), label]);

    private string PathOf(string name) => Path.Combine(folder, name);

    private async Task DeviceRefusesAsync(string message)
    {
        await InProcess.RefusesAsync(
            message, "federated", "client", "--workload", "hospitals", "--server", "https://127.0.0.1:1", "--token-file", "none", "--data",
            folder, "--state", PathOf("device"));
        Assert.False(Directory.Exists(PathOf("device")));
    }
}
