using System.Globalization;
using System.Text.Json;
using Skein.TestKit;
using static Skein.EndToEnd.Packages.SmallPrograms;

namespace Skein.EndToEnd.Packages;

/// <summary>File-based apps of users, after <c>dotnet publish</c>.</summary>
[Trait("Tries", "Published")]
[Trait("Platform", "Linux")]
[Trait("Duration", "Long")]
public sealed class PublishedProgramTests(PackageFeed feed) : IClassFixture<InstalledFeed>
{
    private const string Device = """
        using System.Runtime.CompilerServices;
        using Microsoft.Extensions.DependencyInjection;
        using Microsoft.Extensions.Diagnostics.HealthChecks;
        using Microsoft.Extensions.Hosting;
        using Skein.Edge;

        string[][] table = [.. File.ReadLines(args[0]).Select(line => line.Split(','))];
        static object? Value(string text) => text == "NA" ? null : text;
        var rows = table[1..].Select(row => table[0].Zip(row).ToDictionary(cell => cell.First, cell => Value(cell.Second)));
        // Only the trimmed program trains, because the network client takes the native compiler a minute.
        #if TRAINS
        var connection = new Skein.Federated.FederatedClientOptions
        {
            Server = new Uri($"https://{args[1]}"),
            ServerCertificate = "state/server.crt",
            TokenFile = "state/enrolment.token",
            StateDirectory = "device",
            MaxBytesPerDay = 50 << 20,
        };
        using var device = new EdgeClient(connection, new EdgeOptions { Data = args[0], Threads = 1 });
        device.Add(rows.Take(1));
        await device.RunAsync();
        #endif

        using var services = new ServiceCollection().AddLogging().AddSkeinModel<Penguin>("device/model.onnx").BuildServiceProvider();
        await services.GetRequiredService<IHostedService>().StartAsync(default);
        HealthReport health = await services.GetRequiredService<HealthCheckService>().CheckHealthAsync();
        string check = $"{health.Entries.Single().Key} {health.Status}";
        Console.WriteLine($".NET {Environment.Version.Major}, JIT {RuntimeFeature.IsDynamicCodeCompiled}, {check}");

        var served = services.GetRequiredService<ServedModel<Penguin>>();
        Console.WriteLine(served.Predict<Answer>(new(Island.Torgersen, 39.1m, 18.7, 181, 3750, "male", 2007)).ProbabilityAdelie);
        using var model = EdgePredictor.Open("device/model.onnx", threads: 1);
        foreach (Prediction result in model.PredictMany(rows.Skip(1))) Console.WriteLine(result.Probabilities["Adelie"]);

        enum Island { Biscoe, Dream, Torgersen }
        record Penguin(Island Island, decimal BillLengthMm, double BillDepthMm, int? FlipperLengthMm, int BodyMassG, string Sex, int Year);
        record Answer(float ProbabilityAdelie);
        """;

    private const string Trainer = """
        using Skein.Jobs;

        Console.WriteLine(TorchSharp.torch.ones(3).sum().item<float>());
        var flats = Enumerable.Range(0, 500).Select(i => new { Area = 30 + (i % 90), Rent = 10 * (30 + (i % 90)) });
        using var model = await new JobRunner().TrainAsync(flats, new() { Target = "Rent", Model = "trees", Trees = 100, Workers = 2 });
        Console.WriteLine(model.Predict<int>(new { Area = 75 }));

        var job = new JobSpec { Workload = args[0], Target = "species", RunDirectory = "run", Epochs = 2 };
        JobSpec[] jobs =
        [
            job,
            job with { RunDirectory = "s3://bucket/run", S3Endpoint = args[1] },
            job with { CheckpointDirectory = "s3://bucket/run", S3Endpoint = args[1] },
            job with { Workload = "s3://bucket/table.csv", S3Endpoint = args[1] },
        ];
        foreach (JobSpec one in jobs)
        {
            try
            {
                Console.WriteLine((await new JobRunner().RunAsync(one)).Summary!.ParameterChecksum);
            }
            catch (UsageException error)
            {
                Console.WriteLine(error.Message);
            }
        }
        """;

    private static readonly string Penguins = Repository.PathOf("data/penguins.csv");

    [Fact]
    public async Task Edge_runs_trimmed_and_with_Native_AOT()
    {
        // A service collection, because the generic host would lengthen both publishes.
        string[] edge =
        [
            $"package Skein.Edge@{PackageFeed.Version}", "package Microsoft.Extensions.Logging@11.0.0",
            "property InvariantGlobalization=true",
        ];
        string[] trimmed = [.. edge, "property DefineConstants=TRAINS", "property PublishAot=false", "property PublishTrimmed=true"];
        // A file-based app is published with Native AOT by default.
        string[] native = [.. edge, "property NativeDebugSymbols=false", "property StripSymbols=false"];
        string[] programs = await Task.WhenAll(PublishAsync("trimmed", Device, trimmed), PublishAsync("native", Device, native));
        string folder = feed.MakeFolder("devices");
        await RunAsync(feed.Tool, folder, "data", "inspect", Penguins, "--target", "species", "--write-schema", "schema.json");

        await using SkeinProcess server = feed.Start(feed.Tool, folder, [], [
            "federated", "server", "--schema", "schema.json", "--rounds", "2", "--local-epochs", "1", "--compression", "int8",
            "--min-clients", "1", "--listen", "127.0.0.1:0", "--state", "state", "--run-dir", "run"]);
        string address = await server.AddressAsync();
        string[][] outputs = [await RunAsync(programs[0], folder, Penguins, address), await RunAsync(programs[1], folder, Penguins)];
        Assert.Equal(0, await server.ExitAsync());

        Assert.Equal(
            [".NET 11, JIT True, skein.Penguin Healthy", ".NET 11, JIT False, skein.Penguin Healthy"],
            outputs.Select(static output => output[0]));
        await RunAsync(feed.Tool, folder, "predict", "run", Penguins, "--output", "expected.jsonl");
        double[] expected = [.. File.ReadLines(Path.Combine(folder, "expected.jsonl"))
            .Select(static line => JsonElement.Parse(line).GetProperty("probability_Adelie").GetDouble())];
        foreach (string[] output in outputs)
        {
            Assert.Equal(344, output.Length - 1);
            Assert.All(output[1..], (line, row) => Assert.Equal(expected[row], double.Parse(line, CultureInfo.InvariantCulture), 1e-5));
        }
    }

    [Fact]
    public async Task A_slim_trainer_trains_like_the_command_and_carries_only_what_it_loads()
    {
        string program = await PublishAsync(
            "trainer", Trainer, $"package Skein.Jobs.Slim@{PackageFeed.Version}", $"package {LibTorch}@{LibTorchVersion}");
        string folder = feed.MakeFolder("slim");

        // Nothing connects to the endpoint: the jobs are refused first.
        string[] output = await RunAsync(program, folder, Penguins, "http://127.0.0.1:0");

        string[] command = await RunAsync(
            feed.Tool, folder, "train", Penguins, "--target", "species", "--epochs", "2", "--run-dir", "tool", "--json");
        Assert.Equal((6, "3", TrainingResult.Parse(command[^1]).Checksum()), (output.Length, output[0], output[2]));
        Assert.InRange(int.Parse(output[1], CultureInfo.InvariantCulture), 720, 780);
        Assert.All(output[3..], static line => Assert.EndsWith("dotnet add package Skein.Training.S3", line, StringComparison.Ordinal));
        string[] files = [.. Directory.GetFiles(Path.GetDirectoryName(program)!, "*", SearchOption.AllDirectories)];
        Assert.Contains(files, static file => Path.GetFileName(file) == "libtorch_cpu.so");
        Assert.All(
            ["Orleans", "Npgsql", "AWSSDK", "libtorch_python", "_test.so"],
            unused => Assert.DoesNotContain(files, file => file.Contains(unused, StringComparison.Ordinal)));
    }

    /// <returns>The executable.</returns>
    private async Task<string> PublishAsync(string name, string source, params string[] directives)
    {
        string folder = feed.MakeFolder(name), published = Path.Combine(folder, "published");
        await File.WriteAllLinesAsync(Path.Combine(folder, $"{name}.cs"), [.. directives.Select(static line => $"#:{line}"), source]);
        string[] output = await feed.DotnetAsync(
            folder, [("CreateHardLinksForPublishFilesIfPossible", "true")], "publish", $"{name}.cs", "-o", published);
        Assert.DoesNotContain(output, static line => line.Contains("warning", StringComparison.Ordinal));
        return Path.Combine(published, name);
    }

    private async Task<string[]> RunAsync(string program, string folder, params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await feed.RunAsync(program, folder, [], arguments);
        Assert.True(code == 0, string.Join('\n', output.Concat(errors)));
        return output;
    }
}
