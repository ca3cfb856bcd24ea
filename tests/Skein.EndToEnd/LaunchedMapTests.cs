using Microsoft.CodeAnalysis;
using Microsoft.CodeAnalysis.CSharp;
using Skein.Data;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A program that maps tables as the ranks of real launchers.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
public sealed class LaunchedMapTests : IDisposable
{
    private const int Rows = 5000;

    // Maps each argument to the next, and adds 1 each time. The first rank to reach KILL_AT, a map and a value, is killed.
    private const string Source =
        """
        using System;
        using System.Diagnostics;
        using System.IO;
        using Skein.Jobs;

        string killAt = Environment.GetEnvironmentVariable("KILL_AT");
        try
        {
            for (int at = 1; at < args.Length; at++)
            {
                await new JobRunner { UseConsole = true }.MapAsync<Row, Row>(args[at - 1], args[at], row =>
                {
                    if (killAt == $"{at}:{row.Id}" && !Directory.Exists("killed"))
                    {
                        Directory.CreateDirectory("killed");
                        Process.GetCurrentProcess().Kill();
                    }

                    return [new(row.Id + 1)];
                });
            }

            return 0;
        }
        catch (UsageException error)
        {
            Console.WriteLine(error.Message);
            return 2;
        }

        record Row(int Id);
        """;

    private static readonly Lazy<byte[]> Compiled = new(Compile);

    private readonly string folder = Directory.CreateTempSubdirectory("skein-map-").FullName;

    public LaunchedMapTests()
    {
        File.WriteAllBytes($"{folder}/Map.dll", Compiled.Value);
        File.WriteAllLines($"{folder}/rows.csv", ["id,note", .. Enumerable.Range(0, Rows).Select(static id => $"{id},x{id:D80}")]);
        foreach (string entry in Directory.GetFileSystemEntries(AppContext.BaseDirectory))
        {
            File.CreateSymbolicLink(Path.Combine(folder, Path.GetFileName(entry)), entry);
        }
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Rank_0_is_killed_in_the_second_map_and_the_same_launch_finishes()
    {
        await using SkeinProcess job = Launch(folder, [("KILL_AT", "2:1500")], ["-n", "2", "--elastic", "2:2"], "first", "result");

        await AssertMappedTwiceAsync(job);
        Assert.True(Directory.Exists($"{folder}/killed"));
        Assert.Empty(Directory.GetFiles($"{folder}/result", "*.tmp"));
    }

    [Fact]
    public async Task A_map_into_a_bucket_survives_a_killed_rank_and_is_read_back()
    {
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        (string, string?)[] variables =
            [.. S3Server.Credentials, ("AWS_ENDPOINT_URL", server.Endpoint.OriginalString), ("KILL_AT", "1:4900")];

        await using SkeinProcess job = Launch(folder, variables, ["-n", "2", "--elastic", "1:2"], $"s3://{S3Server.Bucket}/a", "result");

        await AssertMappedTwiceAsync(job);
    }

    [Fact]
    public async Task Hosts_that_do_not_share_the_output_are_refused()
    {
        string rendezvous = $"127.0.0.1:{LoopbackPorts.Free()}";

        await using SkeinProcess first = StartNode(0), second = StartNode(1);

        Assert.NotEqual(0, await first.ExitAsync());
        Assert.NotEqual(0, await second.ExitAsync());
        MessageAssert.Names("do not share the output result", string.Concat([.. first.Output, .. second.Output]));
        Assert.Empty(Directory.GetFileSystemEntries($"{folder}/host0"));

        SkeinProcess StartNode(int node) => Launch(
            Directory.CreateDirectory($"{folder}/host{node}").FullName, [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1))],
            ["-n", "1", "--nodes", "2", "--node-rank", $"{node}", "--rendezvous", rendezvous], "result");
    }

    private static byte[] Compile()
    {
        IEnumerable<MetadataReference> references = ((string)AppContext.GetData("TRUSTED_PLATFORM_ASSEMBLIES")!).Split(Path.PathSeparator)
            .Select(static path => MetadataReference.CreateFromFile(path));
        var compilation = CSharpCompilation.Create("Map", [CSharpSyntaxTree.ParseText(Source)], references);
        using var image = new MemoryStream();
        Assert.DoesNotContain(compilation.Emit(image).Diagnostics, static found => found.Severity == DiagnosticSeverity.Error);
        return image.ToArray();
    }

    private SkeinProcess Launch(string host, (string, string?)[] variables, string[] options, params string[] outputs) =>
        SkeinProcess.StartIn(host, "dotnet", variables,
        [
            SkeinProcess.Program, "launch", .. options, "--", "dotnet", "exec", "--runtimeconfig", $"{folder}/Skein.Cli.runtimeconfig.json",
            "--depsfile", $"{folder}/Skein.Cli.deps.json", $"{folder}/Map.dll", $"{folder}/rows.csv", .. outputs,
        ]);

    private async Task AssertMappedTwiceAsync(SkeinProcess job)
    {
        Assert.True(await job.ExitAsync() == 0, string.Join('\n', [.. job.Output, .. job.Errors]));
        IEnumerable<TableBatch> result = Table.Open($"{folder}/result").Read(new ColumnSpec("Id", ColumnKind.Number));
        IEnumerable<double> expected = Enumerable.Range(2, Rows).Select(static id => (double)id);
        Assert.Equal(expected, result.SelectMany(static batch => batch[0].Numbers.ToArray()));
    }
}
