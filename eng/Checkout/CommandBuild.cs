using System.Diagnostics;

namespace Skein.Checkout;

/// <summary>Builds the <c>skein</c> command when a source is newer than the last build.</summary>
internal static class CommandBuild
{
    private static readonly TimeSpan LockTimeout = TimeSpan.FromMinutes(15);
    private static readonly string Assembly = Repository.PathOf("artifacts/bin/Skein.Cli/release/Skein.Cli.dll");
    private static readonly string Mark = Repository.PathOf("artifacts/skein.built");

    public static int Update()
    {
        if (!IsStale()) return 0;
        // Several processes may start at once (mpirun -n 4 ./skein …): one builds, and the others wait for it.
        using FileStream held = Lock(Repository.PathOf("artifacts/skein.lock"));
        if (IsStale()) Build();
        return 0;
    }

    // To skip starting this program, ./skein checks a superset of these files itself. Folders count, since they show deletions.
    private static bool IsStale()
    {
        DirectoryInfo root = new(Repository.Root), sources = new(Repository.PathOf("src"));
        IEnumerable<FileSystemInfo> inputs = sources.EnumerateFileSystemInfos("*", SearchOption.AllDirectories)
            .Where(static entry => entry.Name != "packages.lock.json")
            .Concat([sources, .. root.GetFiles("Directory.*"), .. root.GetFiles("global.json")]);
        return !File.Exists(Assembly) || Repository.HasChangedSince(Mark, inputs);
    }

    private static FileStream Lock(string path)
    {
        for (var waited = Stopwatch.StartNew(); waited.Elapsed < LockTimeout; Thread.Sleep(100))
        {
            try
            {
                return new FileStream(path, FileMode.OpenOrCreate, FileAccess.Write, FileShare.None);
            }
            catch (IOException) when (File.Exists(path))
            {
                // Another process holds the lock.
            }
        }

        throw new ScriptException($"another process has been building for 15 minutes and holds {path}: stop it, then try again");
    }

    private static void Build()
    {
        if (!File.Exists(Assembly))
        {
            Console.Error.WriteLine(
                "skein: building for the first time: this takes about two minutes on two cores, after downloading up to 660 MB of "
                + "NuGet packages (LibTorch, ONNX Runtime and others)");
        }

        // The mark is as old as the start of the build, so that files edited meanwhile count as newer.
        string started = $"{Mark}.new", log = Repository.PathOf("artifacts/skein-build.log");
        File.Delete(started);
        File.WriteAllBytes(started, []);
        // NuGet's audit needs the network even when every package is cached; dotnet build, ./test and CI run it.
        Command build = QuickDotnet.Command("build", Repository.PathOf("src/Skein.Cli"), "-p:NuGetAudit=false");
        (int code, string[] lines) = (build with { Folder = Repository.Root }).Capture(log);
        if (code != 0) throw new ScriptException(Explain(lines, log));
        File.Move(started, Mark, overwrite: true);
    }

    private static string Explain(string[] lines, string log)
    {
        const string Unreachable = "error NU1301: ";
        if (Array.Find(lines, static line => line.Contains(Unreachable, StringComparison.Ordinal)) is { } network)
        {
            return $"the build could not download its NuGet packages ({network.Split(Unreachable)[1].Split(" [")[0]}): "
                + "check the network connection (set https_proxy to use a proxy), then try again";
        }

        string[] errors = [.. lines.Where(static line => line.Contains("error", StringComparison.Ordinal)).Distinct().Take(20)];
        return string.Join(
            Environment.NewLine, [$"the build failed; the full log is {log}:", .. errors.Length > 0 ? errors : lines.TakeLast(20)]);
    }
}
