using System.Globalization;
using System.Text.Json;
using Skein.TestKit;
using static Skein.EndToEnd.Packages.SmallPrograms;

namespace Skein.EndToEnd.Packages;

/// <summary>Skein's packages among those of an application or a script.</summary>
[Trait("Tries", "Published")]
[Trait("Platform", "Linux")]
public sealed class ApplicationTests(PackageFeed feed) : IClassFixture<InstalledFeed>
{
    private const string Application = """
        using Skein.Jobs;

        var flats = Enumerable.Range(0, 500).Select(i => new { Area = 30 + (i % 90), Rent = 10 * (30 + (i % 90)) });
        JobSpec job = JobSpec.Parse("target: Rent\nmodel: trees\ntrees: 100\nworkers: 2\n", "job.yaml");
        using var model = await new JobRunner().TrainAsync(flats, job);
        Console.WriteLine(model.Predict<int>(new { Area = 75 }));
        """;

    private const string Script = $$"""
        #r "nuget: Skein.Jobs.Slim, {{PackageFeed.Version}}"
        #r "nuget: Skein.Export, {{PackageFeed.Version}}"
        #r "nuget: {{LibTorch}}, {{LibTorchVersion}}"
        open Skein.Jobs

        printfn "%.0f" (TorchSharp.torch.ones([| 3L |]).sum().item<float32>())
        let flats = [ for i in 0 .. 499 -> {| Area = 30 + i % 90; Rent = 10 * (30 + i % 90) |} ]
        let job = JobSpec.Parse("target: Rent\nmodel: trees\ntrees: 100\nworkers: 2\nrun-dir: run\n", "job.yaml")
        let model = JobRunner().TrainAsync(flats, job).Result
        printfn "%d" (model.Predict<int>({| Area = 75 |}))
        Skein.Export.ModelExporter.ExportAsync("run", "rent.onnx").Wait()
        printfn "%.0f" (Skein.Edge.EdgePredictor.Open("rent.onnx").Predict(readOnlyDict [ ("Area", box 75) ]).Value.Value)
        """;

    [Fact]
    public async Task An_application_with_older_packages_keeps_them_and_trains()
    {
        (string Id, string Version)[] older =
        [
            ("StackExchange.Redis", "2.13.23"), ("OpenTelemetry.Exporter.OpenTelemetryProtocol", "1.20.1"),
            ("Microsoft.Extensions.AI.Abstractions", "10.11.1"), ("YamlDotNet", "17.1.0"), ("Google.Protobuf", "3.36.1"),
        ];
        (string, string)[] skein = [("Skein.Jobs", PackageFeed.Version), ("Skein.Export", PackageFeed.Version)];
        string folder = await feed.WriteProgramAsync("application", Application, "", [.. older, .. skein, (LibTorch, LibTorchVersion)]);

        await feed.DotnetAsync(folder, [], "build", "-c", "Release", "-v", "q", "-warnaserror");

        AssertRent(Assert.Single(await feed.DotnetAsync(folder, [], "bin/Release/net11.0/application.dll")));
        JsonElement assets = JsonElement.Parse(await File.ReadAllTextAsync(Path.Combine(folder, "obj", "project.assets.json")));
        string[] restored = [.. assets.GetProperty("libraries").EnumerateObject().Select(static library => library.Name)];
        Assert.All(older, package => Assert.Contains($"{package.Id}/{package.Version}", restored));
        const string Prerelease = "/.*-", OfNextDotnet = @"^(System|Microsoft\.Extensions)\..*/12\.";
        Assert.All(restored, static package => Assert.DoesNotMatch($"{Prerelease}|{OfNextDotnet}", package));
    }

    // It names no other package, so it also runs Skein.Jobs on the oldest version of each dependency.
    [Fact]
    public async Task An_FSharp_script_trains_on_two_workers_and_exports()
    {
        string[] output = await RunScriptAsync("script", Script);

        Assert.Equal(3, output.Length);
        Assert.Equal("3", output[0]);
        Assert.All(output[1..], AssertRent);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task The_manuals_FSharp_script_trains()
    {
        CodeBlock block = Document.All.SelectMany(static page => page.Blocks).Single(static block => block.Language == "fsharp");
        string script = block.Code.Replace("Skein.Jobs.Slim", $"Skein.Jobs.Slim, {PackageFeed.Version}");

        AssertRent(Assert.Single(await RunScriptAsync("manual-script", script)));
    }

    private async Task<string[]> RunScriptAsync(string name, string script)
    {
        string folder = feed.MakeFolder(name);
        await File.WriteAllTextAsync(Path.Combine(folder, "train.fsx"), script);
        return await feed.DotnetAsync(folder, [], "fsi", "train.fsx");
    }

    private static void AssertRent(string line) => Assert.InRange(int.Parse(line, CultureInfo.InvariantCulture), 720, 780);
}
