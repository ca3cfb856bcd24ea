using System.CommandLine;
using System.Text.RegularExpressions;
using Xunit.Sdk;
using Xunit.v3;

// The console, the environment and the working directory belong to the process.
[assembly: Parallelization(Mode = ParallelMode.None)]

namespace Skein.Cli.Tests;

/// <summary>The command in this process, for what it says before it starts others.</summary>
internal static class InProcess
{
    // The tests may themselves run under a launcher.
    static InProcess()
    {
        foreach (string name in Environment.GetEnvironmentVariables().Keys.Cast<string>()
            .Where(static name => name.StartsWith("SKEIN_", StringComparison.Ordinal)))
        {
            if (name is not ("SKEIN_DATA_DIR" or "SKEIN_PORTABLE")) Environment.SetEnvironmentVariable(name, null);
        }
    }

    /// <summary>The command. Its options are static and remember every command that they were added to, so tests share one.</summary>
    public static RootCommand Root { get; } = SkeinCommand.Create();

    /// <summary>Runs to the end.</summary>
    public static async Task<(int ExitCode, string[] Output, string[] Errors)> RunAsync(params string[] arguments)
    {
        TextWriter outBefore = Console.Out, errorBefore = Console.Error;
        using StringWriter output = new(), errors = new();
        Console.SetOut(output);
        Console.SetError(errors);
        try
        {
            int code = await CommandLine.RunAsync(Root, arguments);
            return (code, Lines(output), Lines(errors));
        }
        finally
        {
            Console.SetOut(outBefore);
            Console.SetError(errorBefore);
        }
    }

    /// <summary>Asserts that the command succeeds, and returns the lines of stderr followed by those of stdout.</summary>
    public static async Task<string[]> SucceedsAsync(params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await RunAsync(arguments);
        Assert.True(code == 0, string.Join('\n', errors));
        return [.. errors, .. output];
    }

    /// <summary>That the command ends with one line, that message, and the code for bad usage.</summary>
    /// <param name="message">What comes after the prefix; … stands for any text.</param>
    /// <param name="arguments">What was typed after the command's name.</param>
    public static async Task RefusesAsync(string message, params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await RunAsync(arguments);
        string error = Assert.Single(errors);
        if (message.Contains('…')) Assert.Matches($"^{string.Join(".*", $"skein: {message}".Split('…').Select(Regex.Escape))}$", error);
        else Assert.Equal($"skein: {message}", error);
        Assert.Equal(ExitCodes.BadUsage, code);
        Assert.Empty(output);
    }

    private static string[] Lines(StringWriter written)
    {
        string text = written.ToString().Replace(Environment.NewLine, "\n");
        return text.Length == 0 ? [] : text.TrimEnd('\n').Split('\n');
    }
}
