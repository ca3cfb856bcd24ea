using System.Runtime.InteropServices;
using System.Text.Json;
using Microsoft.CodeAnalysis;
using Microsoft.CodeAnalysis.CSharp;
using Skein.TestKit;

namespace Skein.EndToEnd.Compatibility;

/// <summary>Programs of release 3c5282c compile and run unedited, or with the edit that the upgrade guide names.</summary>
public sealed class ReleasedProgramTests : IDisposable
{
    // What a project file adds to a console program.
    private const string Project =
        """
        global using System;
        global using System.Collections.Generic;
        global using System.IO;
        global using System.Linq;
        global using System.Threading;
        global using System.Threading.Tasks;

        internal static class Startup
        {
            [System.Runtime.CompilerServices.ModuleInitializer]
            internal static void Load() => Skein.Training.LibTorch.NativeLibTorch.Load();
        }
        """;

    private static readonly string Release = Path.Combine(ReleaseScenario.Root, "3c5282c");

    private static readonly MetadataReference[] References =
    [
        .. ((string)AppContext.GetData("TRUSTED_PLATFORM_ASSEMBLIES")!).Split(Path.PathSeparator)
            .Select(static path => MetadataReference.CreateFromFile(path)),
    ];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-released-program-").FullName;

    // Beside the assemblies that it refers to.
    private readonly string assembly = Path.Combine(AppContext.BaseDirectory, $"Released{Guid.NewGuid():N}.dll");

    public static TheoryData<string> Programs =>
    [
        .. Directory.GetFiles($"{Release}/programs", "*.cs.txt").Select(static path => Path.GetFileName(path).Split('.')[0])
            .Where(static name => name is not ("OldScheduler" or "UserModels")),
    ];

    public void Dispose()
    {
        Directory.Delete(directory, recursive: true);
        File.Delete(assembly);
    }

    [Theory]
    [MemberData(nameof(Programs))]
    public void A_program_compiles(string name) => Assert.Empty(Errors(Source(name)));

    [Fact]
    public async Task A_scheduler_instance_needs_only_the_edit_of_the_upgrade_guide()
    {
        // A property cannot take both a scheduler and the lambda of release a12f0976.
        Assert.Equal("CS0029", Assert.Single(Errors(Source("OldScheduler"))).Id);
        Emit(Source("OldScheduler").Replace("Scheduler = ", "Scheduler = _ => ", StringComparison.Ordinal));
        await RunAsync(2);
    }

    [Fact]
    public async Task Restored_members_return_what_they_returned_in_the_release()
    {
        Emit(Source("Members"));
        Assert.Equal(File.ReadAllLines($"{Release}/programs/Members.out"), await RunAsync(1, directory));
    }

    [Fact]
    public async Task Training_continues_from_released_compression_state_as_it_did_in_the_release()
    {
        Emit(Source("Compression"));
        string[][] released = [.. File.ReadLines($"{Release}/programs/Compression.out").Select(static line => line.Split(' '))];
        string[] now = await RunAsync(2, ["load", $"{Release}/data/compression", .. released.Select(static line => line[0])]);

        Assert.Equal(released.Length, now.Length);
        Assert.All(released.Zip(now), static pair => Assert.Equal(
            pair.First[1..].Select(double.Parse), pair.Second.Split(' ')[1..].Select(double.Parse),
            static (then, value) => Math.Abs(then - value) < 1e-5));
    }

    [Fact]
    public async Task The_program_that_stored_the_released_files_stores_the_same_weights()
    {
        Emit(Source("OldStore"));
        await RunAsync(2, directory);
        Assert.Equal(Weights($"{Release}/data"), Weights(directory), static (then, now) => Math.Abs(then - now) < 1e-4);

        static float[] Weights(string folder) => MemoryMarshal
            .Cast<byte, float>(File.ReadAllBytes($"{folder}/sharded-save/part-1-of-2.bin").AsSpan(8, 624 * sizeof(float))).ToArray();
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Qualified_names_of_moved_types_need_only_the_edit_of_the_upgrade_guide()
    {
        // A second type in the old namespace would be ambiguous in the programs that import both.
        Emit(Source("UserModels")
            .Replace("Skein.Training.ParameterServers.", "", StringComparison.Ordinal)
            .Replace("Skein.Training.TensorParallelism.", "", StringComparison.Ordinal));
        await RunAsync(2, "zresume", "first", directory);
        string line = Assert.Single(await RunAsync(2, "zresume", "second", directory));
        Assert.Equal(
            File.ReadAllText($"{Release}/programs/UserModels.out").Trim().Split(' ')[^6..].Select(double.Parse),
            line.Split(' ')[^6..].Select(double.Parse), static (then, now) => Math.Abs(then - now) < 1e-4);
    }

    [Fact]
    public async Task A_coordinator_makes_its_workers_save_and_resume()
    {
        string saved = Path.Combine(directory, "saved");
        JsonElement first = await JobAsync(4, "--checkpoint-dir", saved, "--checkpoint-every", "2");
        Assert.Equal(["step-00000002", "step-00000004"], Directory.GetDirectories(saved).Select(Path.GetFileName).Order());

        JsonElement second = await JobAsync(6, "--checkpoint-dir", saved, "--resume");
        Assert.Equal(4, second.GetProperty("resumed_from_step").GetInt64());
        Assert.Equal([2], second.Numbers<long>("server_updates"));
        Assert.Equal(first.Losses(), second.Losses()[..4]);
    }

    private async Task<JsonElement> JobAsync(int steps, params string[] flags)
    {
        const string Start = "coordinator at ";
        (string, string?) secret = ("SKEIN_JOB_SECRET", SkeinProcess.Secret(37));
        await using var coordinator = SkeinProcess.Start([secret], ["parameter-server", "coordinate", "--workers", "2", .. flags]);
        await coordinator.WaitForLinesAsync(1, static line => line.StartsWith(Start, StringComparison.Ordinal));
        string address = coordinator.Errors.Single(static line => line.StartsWith(Start, StringComparison.Ordinal))[Start.Length..];
        await using var server = SkeinProcess.Start([secret], "parameter-server", "serve", "--coordinator", address);
        await using SkeinProcess leader = Worker(0), other = Worker(1);
        JsonElement result = await TrainingResult.OfAsync(leader);
        Assert.Equal(0, await other.ExitAsync());
        return result;

        SkeinProcess Worker(int rank) => SkeinProcess.Start(
            [secret, ("RANK", $"{rank}"), ("WORLD_SIZE", "2"), ("SKEIN_COORDINATOR", address)],
            "train", "hospitals", "--strategy", "parameter-server", "--max-steps", $"{steps}", "--json",
            "--run-dir", $"{directory}/{steps}");
    }

    private static string Source(string name) => File.ReadAllText($"{Release}/programs/{name}.cs.txt");

    private static CSharpCompilation Compile(string source) => CSharpCompilation.Create(
        "Released", [CSharpSyntaxTree.ParseText(source), CSharpSyntaxTree.ParseText(Project)], References,
        new CSharpCompilationOptions(OutputKind.ConsoleApplication, nullableContextOptions: NullableContextOptions.Enable));

    private static Diagnostic[] Errors(string source) =>
        [.. Compile(source).GetDiagnostics().Where(static found => found.Severity == DiagnosticSeverity.Error)];

    private void Emit(string source)
    {
        using FileStream file = File.Create(assembly);
        Assert.DoesNotContain(Compile(source).Emit(file).Diagnostics, static found => found.Severity == DiagnosticSeverity.Error);
    }

    private async Task<string[]> RunAsync(int ranks, params string[] arguments)
    {
        string settings = Path.ChangeExtension(SkeinProcess.Program, null);
        (int code, string[] output, string[] errors) = await SkeinProcess.RunAsync(
        [
            "launch", "-n", $"{ranks}", "--run-dir", $"{directory}/run", "--", "dotnet", "exec",
            "--runtimeconfig", $"{settings}.runtimeconfig.json", "--depsfile", $"{settings}.deps.json", assembly, .. arguments,
        ]);
        Assert.True(code == 0, string.Join('\n', output.Concat(errors)));
        return [.. output.Select(static line => line.StartsWith("[0] ", StringComparison.Ordinal) ? line[4..] : line)];
    }
}
