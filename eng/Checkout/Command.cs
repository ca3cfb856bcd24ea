using System.ComponentModel;
using System.Diagnostics;
using System.Text;

namespace Skein.Checkout;

/// <summary>A program to run, with its arguments.</summary>
internal sealed record Command(string Program, params string[] Arguments)
{
    /// <summary>The exit code of a command that was killed at its <see cref="Limit"/>.</summary>
    public const int TimedOut = 124;

    // A build server or an orphan may inherit the pipes and keep them open after the program has exited.
    private static readonly TimeSpan LastOutput = TimeSpan.FromSeconds(5);

    /// <summary>The working directory; empty for that of this process.</summary>
    public string Folder { get; init; } = "";

    /// <summary>Additional environment variables, as <c>NAME=VALUE</c>.</summary>
    public string[] Variables { get; init; } = [];

    public TimeSpan Limit { get; init; } = TimeSpan.FromHours(1);

    /// <summary>Receives the ID of the process as soon as it has started.</summary>
    public Action<int>? Started { get; init; }

    /// <summary>Runs the program on this process's console, and returns its exit code.</summary>
    public int Run()
    {
        using Process process = Start(captures: false);
        return Wait(process);
    }

    /// <summary>Runs the program without input, and returns its exit code and the lines of both output streams.</summary>
    /// <param name="log">A file that receives each line as it arrives; null for none.</param>
    public (int ExitCode, string[] Lines) Capture(string? log = null)
    {
        List<string> lines = [];
        bool isOver = false;
        using StreamWriter file = log is null ? StreamWriter.Null : new(log) { AutoFlush = true };
        using Process process = Start(captures: true);
        process.StandardInput.Close();
        Task[] readers = [Read(process.StandardOutput), Read(process.StandardError)];
        int code = Wait(process);
        Task.WaitAll(readers, LastOutput);
        lock (lines)
        {
            isOver = true;
            return (code, [.. lines]);
        }

        Task Read(StreamReader stream) => Task.Factory.StartNew(
            () =>
            {
                while (stream.ReadLine() is { } line)
                {
                    lock (lines)
                    {
                        if (isOver) return;
                        lines.Add(line);
                        file.WriteLine(line);
                    }
                }
            },
            CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Runs the program, and prints the end of its output only if it fails.</summary>
    /// <param name="purpose">Completes the message "could not …".</param>
    public string[] Require(string purpose)
    {
        (int code, string[] lines) = Capture();
        if (code == 0) return lines;
        foreach (string line in lines.TakeLast(30)) Console.Error.WriteLine(line);
        throw new ScriptException($"could not {purpose}; after fixing the error above, run the command again");
    }

    private Process Start(bool captures)
    {
        var start = new ProcessStartInfo(Program, Arguments) { WorkingDirectory = Folder };
        start.RedirectStandardInput = start.RedirectStandardOutput = start.RedirectStandardError = captures;
        if (captures) start.StandardOutputEncoding = start.StandardErrorEncoding = Encoding.UTF8;
        foreach (string[] variable in Variables.Select(static text => text.Split('=', 2))) start.Environment[variable[0]] = variable[1];
        try
        {
            Process process = Process.Start(start)!;
            Started?.Invoke(process.Id);
            return process;
        }
        catch (Win32Exception error)
        {
            throw new ScriptException($"could not start {Program} ({new Win32Exception(error.NativeErrorCode).Message}): install it");
        }
    }

    private int Wait(Process process)
    {
        if (process.WaitForExit(Limit)) return process.ExitCode;
        process.Kill(entireProcessTree: true);
        Console.Error.WriteLine($"skein: stopped {Program} {Arguments.FirstOrDefault()} after {Limit.TotalMinutes:0} minutes");
        return TimedOut;
    }
}
