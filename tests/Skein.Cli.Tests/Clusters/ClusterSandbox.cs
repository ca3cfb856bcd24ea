using Skein.Hosting.Clusters;

namespace Skein.Cli.Tests.Clusters;

/// <summary>A working directory, job registry and PATH of a test's own, with shell scripts in place of a cluster's programs.</summary>
internal sealed class ClusterSandbox : IDisposable
{
    private readonly string directoryBefore = Environment.CurrentDirectory;
    private readonly Dictionary<string, string?> before = [];

    public ClusterSandbox()
    {
        Environment.CurrentDirectory = Folder;
        Set("XDG_STATE_HOME", PathOf("state"));
        Set("KUBECONFIG", Write("kube/config", ""));
        Set("SLURM_CONF", null);
        Set("PATH", $"{PathOf("bin")}{Path.PathSeparator}{Environment.GetEnvironmentVariable("PATH")}");
    }

    public string Folder { get; } = Directory.CreateTempSubdirectory("skein-cluster-").FullName;

    public string PathOf(string name) => Path.Combine(Folder, name);

    public void Set(string variable, string? value)
    {
        before.TryAdd(variable, Environment.GetEnvironmentVariable(variable));
        Environment.SetEnvironmentVariable(variable, value);
    }

    public string Write(string name, string text)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(PathOf(name))!);
        File.WriteAllText(PathOf(name), text);
        return PathOf(name);
    }

    /// <summary>Writes a Bash script, in which <c>$box</c> is <see cref="Folder"/>.</summary>
    public void Script(string name, string body)
    {
        if (OperatingSystem.IsWindows()) throw new PlatformNotSupportedException("a test with scripts needs the trait Platform=Unix");
        File.SetUnixFileMode(Write(name, $"#!/bin/bash\nbox='{Folder}'\n{body}\n"), (UnixFileMode)0b111_000_000);
    }

    public static void Register(string backend, string name, params (string Key, string Value)[] details) =>
        JobRegistry.Default.Save(new JobRecord(new SubmittedJob(backend, name, "1") { Details = details.ToDictionary() }));

    public void Dispose()
    {
        foreach (var (name, value) in before) Environment.SetEnvironmentVariable(name, value);
        Environment.CurrentDirectory = directoryBefore;
        Directory.Delete(Folder, recursive: true);
    }
}
