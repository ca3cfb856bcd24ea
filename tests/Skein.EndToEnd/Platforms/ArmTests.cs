using System.Globalization;
using System.Text.Json;
using System.Xml.Linq;
using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary><c>Skein.Edge</c> on linux-arm64, under qemu's emulation of a Cortex-A72.</summary>
[Trait("Platform", "Linux")]
[Trait("Duration", "Long")]
public sealed class ArmTests(TrainingRuns runs) : IDisposable
{
    private const string Emulator = "/usr/bin/qemu-aarch64", SystemLibraries = "/usr/aarch64-linux-gnu/lib";

    private const string Program = """
        using System;
        using System.IO;
        using System.Linq;

        Console.WriteLine(System.Runtime.InteropServices.RuntimeInformation.ProcessArchitecture);
        using var model = Skein.Edge.EdgePredictor.Open(args[0], threads: 1);
        string[][] table = [.. File.ReadLines(args[1]).Select(line => line.Split(','))];
        static object Value(string text) => text == "NA" ? null : text;
        var rows = table[1..].Select(row => table[0].Zip(row).ToDictionary(cell => cell.First, cell => Value(cell.Second)));
        foreach (var result in model.PredictMany(rows))
        {
            Console.WriteLine($"{result.Label},{result.Probabilities["Adelie"]}");
        }
        """;

    // ONNX Runtime reads the processor's model from this file, and crashes on the host's.
    private const string CpuInfo = """
        processor	: 0
        Features	: fp asimd evtstrm crc32 cpuid
        CPU implementer	: 0x41
        CPU architecture: 8
        CPU variant	: 0x0
        CPU part	: 0xd08
        CPU revision	: 3


        """;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-arm-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Exported_model_predicts_on_Arm_like_its_run_on_x64()
    {
        Assert.SkipUnless(
            File.Exists(Emulator) && File.Exists($"{SystemLibraries}/libstdc++.so.6"),
            "needs qemu and Arm's C++ library (Debian: qemu-user, libstdc++6-arm64-cross)");
        string data = Repository.PathOf("data/penguins.csv"), run = PathOf("run"), model = PathOf("model.onnx");
        await runs.CommandAsync("train", data, "--target", "species", "--epochs", "3", "--run-dir", run);
        await runs.CommandAsync("export", run, "--output", model);
        await runs.CommandAsync("predict", run, data, "--output", PathOf("x64.jsonl"));
        JsonElement[] expected = [.. File.ReadLines(PathOf("x64.jsonl")).Select(static line => JsonElement.Parse(line))];

        string[] output = await RunAsync(Emulator, "-cpu", "cortex-a72", "-L", CreateRoot(), await PublishAsync(), model, data);

        Assert.Equal(("Arm64", 344, 344), (output[0], output.Length - 1, expected.Length));
        foreach ((JsonElement onX64, string[] onArm) in expected.Zip(output[1..].Select(static line => line.Split(','))))
        {
            Assert.Equal(onX64.GetProperty("prediction").GetString(), onArm[0]);
            Assert.Equal(onX64.GetProperty("probability_Adelie").GetDouble(), double.Parse(onArm[1], CultureInfo.InvariantCulture), 1e-5);
        }
    }

    private string CreateRoot()
    {
        Directory.CreateDirectory(PathOf("root/proc"));
        Directory.CreateSymbolicLink(PathOf("root/lib"), SystemLibraries);
        File.WriteAllText(PathOf("root/proc/cpuinfo"), string.Concat(
            Enumerable.Range(0, Environment.ProcessorCount).Select(static core => CpuInfo.Replace(": 0\n", $": {core}\n"))));
        return PathOf("root");
    }

    /// <summary>Builds a self-contained program from the built assemblies of <c>Skein.Edge</c> and the packages that they need.</summary>
    private async Task<string> PublishAsync()
    {
        string built = Repository.PathOf("artifacts/bin/Skein.Edge/release");
        IEnumerable<XElement> packages = JsonElement.Parse(File.ReadAllText($"{built}/Skein.Edge.deps.json")).GetProperty("libraries")
            .EnumerateObject().Where(static library => library.Value.GetProperty("type").GetString() == "package")
            .Select(static library => library.Name.Split('/'))
            .Select(static id => new XElement("PackageReference", new XAttribute("Include", id[0]), new XAttribute("Version", id[1])));
        Directory.CreateDirectory(PathOf("app"));
        await File.WriteAllTextAsync(PathOf("app/Program.cs"), Program);
        await File.WriteAllTextAsync(PathOf("app/App.csproj"), $"""
            <Project Sdk="Microsoft.NET.Sdk">
              <PropertyGroup>
                <TargetFramework>net11.0</TargetFramework>
                <OutputType>Exe</OutputType>
                <InvariantGlobalization>true</InvariantGlobalization>
                <NuGetAudit>false</NuGetAudit>
                <RunAnalyzers>false</RunAnalyzers>
                <DisableTransitiveFrameworkReferenceDownloads>true</DisableTransitiveFrameworkReferenceDownloads>
              </PropertyGroup>
              <ItemGroup>{string.Concat(packages)}{new XElement("Reference", new XAttribute("Include", $"{built}/*.dll"))}</ItemGroup>
            </Project>
            """);
        await RunAsync("dotnet", "build", "app", "-r", "linux-arm64", "--self-contained", "-o", "arm", "--disable-build-servers");
        return PathOf("arm/App");
    }

    private async Task<string[]> RunAsync(string program, params string[] arguments)
    {
        // qemu does not notice code that the runtime writes through a second mapping.
        await using var process = SkeinProcess.StartIn(folder, program, [("DOTNET_EnableWriteXorExecute", "0")], arguments);
        Assert.True(await process.ExitAsync() == 0, string.Join('\n', process.Output.Concat(process.Errors)));
        return process.Output;
    }

    private string PathOf(string name) => Path.Combine(folder, name);
}
