using System.Diagnostics;
using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Hosting.Launching;

namespace Skein.Cli.Launch;

/// <summary>Builds the program of <c>skein launch -- dotnet run</c> once. Ranks that build at the same time collide on its files.</summary>
internal static class ProgramBuild
{
    private const string Properties = "TargetPath,RunWorkingDirectory,RunArguments,SelfContained";

    // A first build may download LibTorch for CUDA.
    private static readonly TimeSpan Limit = TimeSpan.FromHours(2);

    /// <summary>Returns the options with a command that builds nothing, and the program that it starts if that is known.</summary>
    /// <exception cref="LaunchException">The build has failed.</exception>
    public static async Task<(LaunchOptions Options, CompiledProgram? Program)> PrepareAsync(
        LaunchOptions options, CancellationToken cancellationToken)
    {
        // Without a project, dotnet run explains what is missing.
        if (DotnetRun.Parse(options) is not { Project: { } project } run) return (options, CompiledProgram.Find(options));
        Dictionary<string, string> built = await BuildAsync(options.Program, run, project, cancellationToken);
        string assembly = built["TargetPath"];
        string projectFolder = Path.GetDirectoryName(Path.GetFullPath(project))!;
        string folder = built["RunWorkingDirectory"] is { Length: > 0 } given
            ? Path.TrimEndingDirectorySeparator(Path.GetFullPath(given, projectFolder))
            : Directory.GetCurrentDirectory();
        string? settings = run.UsesLaunchProfile ? ReadLaunchSettings(project, projectFolder) : null;

        // The SDK costs every rank a second, so it is left out unless it has something to add.
        bool hasOwnArguments = built["RunArguments"] != "" && built["RunArguments"] != $"exec \"{assembly}\"";
        bool needsSdk = run.RunOptions.Count > 0 || hasOwnArguments || built["SelfContained"] == "true" || !File.Exists(assembly)
            || folder != Directory.GetCurrentDirectory() || settings is not null;
        string[] host = needsSdk ? ListRunWords(run, project) : ["exec", assembly];
        var program = new CompiledProgram(assembly, host.Length)
        {
            WorkingFolder = folder,
            IsStartedBySdk = needsSdk,
            LaunchSettings = settings,
        };
        return (options with { Arguments = [.. host, .. run.Arguments] }, File.Exists(assembly) ? program : null);
    }

    private static string[] ListRunWords(DotnetRun run, string project)
    {
        string kind = project.EndsWith("proj", StringComparison.OrdinalIgnoreCase) ? "--project" : "--file";
        string[] profile = run.UsesLaunchProfile ? [] : ["--no-launch-profile"];
        return ["run", "--no-build", kind, project, .. run.BuildOptions, .. run.RunOptions, .. profile, "--"];
    }

    private static string? ReadLaunchSettings(string project, string folder)
    {
        const string Name = "launchSettings.json";
        string[] places =
        [
            Path.Combine(folder, "Properties", Name), Path.Combine(folder, "My Project", Name), Path.ChangeExtension(project, ".run.json"),
        ];
        return Array.Find(places, File.Exists) is { } file ? File.ReadAllText(file) : null;
    }

    /// <summary>Returns the <see cref="Properties"/>. Under <c>--no-build</c>, MSBuild gets no target, and only evaluates them.</summary>
    private static async Task<Dictionary<string, string>> BuildAsync(
        string dotnet, DotnetRun run, string project, CancellationToken cancellationToken)
    {
        using var scratch = new TemporaryDirectory("skein-build-");
        string results = Path.Combine(scratch.FullPath, "properties.json");
        string target = run.Builds ? "-target:Build" : "--no-restore";
        string[] words = ["build", project, .. run.BuildOptions, target, $"-getProperty:{Properties}", $"-getResultOutputFile:{results}"];
        if (run.Builds) Messages.Inform($"building {project}");

        using var stop = new Interruption(cancellationToken: cancellationToken);
        using var build = Process.Start(new ProcessStartInfo(ProgramPath.Find(dotnet), words) { RedirectStandardOutput = true })!;
        // Standard output belongs to the program.
        Task<string> log = build.StandardOutput.ReadToEndAsync(CancellationToken.None);
        await build.WaitForExitAsync(stop.Token).WaitAsync(Limit, stop.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        bool hasExited = build.HasExited;
        if (!hasExited) build.Kill(entireProcessTree: true);
        stop.Token.ThrowIfCancellationRequested();

        // A build server may keep the pipe open.
        bool hasLog = await Task.WhenAny(log, Task.Delay(TimeSpan.FromSeconds(2), stop.Token)) == log;
        string[] lines = hasLog ? (await log).ReplaceLineEndings("\n").Split('\n', StringSplitOptions.RemoveEmptyEntries) : [];
        if (hasExited && build.ExitCode == 0)
        {
            foreach (string warning in lines.Where(IsWarning).Distinct()) Messages.Inform(warning);
            using var json = JsonDocument.Parse(await File.ReadAllTextAsync(results, stop.Token));
            return json.RootElement.GetProperty("Properties").Deserialize<Dictionary<string, string>>()!;
        }

        foreach (string line in lines.Distinct()) Messages.Inform(line);
        throw new LaunchException(hasExited
            ? $"the build of {project} has failed, so no rank was started"
            : $"the build of {project} has not ended within {Limit.TotalHours} hours");

        static bool IsWarning(string line) => line.Contains(": warning ", StringComparison.Ordinal);
    }
}
