using Skein.Hosting.Launching;

namespace Skein.Cli.Launch;

/// <summary>The words of a <c>dotnet run</c> command, sorted by whom they address.</summary>
internal sealed class DotnetRun
{
    private static readonly string[] BuildSettings =
    [
        "-c", "--configuration", "-f", "--framework", "-r", "--runtime", "-a", "--arch", "--os", "-p", "--property", "-v", "--verbosity",
        "--artifacts-path",
    ];

    private static readonly string[] BuildFlags =
    [
        "--no-restore", "--no-dependencies", "--force", "--sc", "--self-contained", "--no-self-contained", "--disable-build-servers",
        "--interactive",
    ];

    private static readonly string[] RunSettings = ["-lp", "--launch-profile", "-e", "--environment"];

    private string? source;

    private DotnetRun() { }

    /// <summary>The project, or the C# file of a file-based program; null if there is not exactly one.</summary>
    public string? Project => File.Exists(source) ? source : FindProject(source ?? ".");

    /// <summary>The options that <c>dotnet build</c> takes too.</summary>
    public List<string> BuildOptions { get; } = [];

    /// <summary>The options that only <c>dotnet run</c> can carry out.</summary>
    public List<string> RunOptions { get; } = [];

    /// <summary>The program's own arguments.</summary>
    public List<string> Arguments { get; } = [];

    public bool Builds { get; private set; } = true;

    public bool UsesLaunchProfile { get; private set; } = true;

    /// <summary>Returns null for any other command, and for one that only asks for help.</summary>
    public static DotnetRun? Parse(LaunchOptions options)
    {
        if (!CompiledProgram.IsDotnet(options.Program) || options.Arguments is not ["run", ..]) return null;
        var run = new DotnetRun();
        Queue<string> words = new(options.Arguments.Skip(1));
        while (words.TryDequeue(out string? word) && word != "--")
        {
            if (word is "-h" or "--help" or "-?" || !run.TryRead(word, words)) return null;
        }

        run.Arguments.AddRange(words);
        return run;
    }

    private static string? FindProject(string folder) =>
        Directory.Exists(folder) && Directory.GetFiles(folder, "*.*proj") is [var project] ? project : null;

    /// <summary>Reads a word and any value that follows it. Returns false if that value is missing.</summary>
    private bool TryRead(string word, Queue<string> rest)
    {
        string[] parts = word.Split([':', '='], 2);
        string name = parts[0];
        if (name is "--project" or "--file" || BuildSettings.Contains(name) || RunSettings.Contains(name))
        {
            string? value = parts.ElementAtOrDefault(1);
            if (value is null && !rest.TryDequeue(out value)) return false;
            // -p is also the old abbreviation of --project.
            if (name is "--project" or "--file" || (name == "-p" && !value.Contains('=', StringComparison.Ordinal))) source = value;
            else if (name is "-p" or "--property") BuildOptions.Add($"--property:{value}");
            else (BuildSettings.Contains(name) ? BuildOptions : RunOptions).AddRange(name, value);
        }
        else if (BuildFlags.Contains(word)) BuildOptions.Add(word);
        else if (word == "--no-build") Builds = false;
        else if (word == "--no-launch-profile") UsesLaunchProfile = false;
        else if (IsSourceFile(word)) source = word;
        else if (word != "--no-cache") Arguments.Add(word);
        return true;
    }

    private bool IsSourceFile(string word) => source is null && Arguments.Count == 0 && FindProject(".") is null
        && word.EndsWith(".cs", StringComparison.OrdinalIgnoreCase) && File.Exists(word);
}
