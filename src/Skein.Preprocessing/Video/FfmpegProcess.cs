using System.ComponentModel;
using System.Diagnostics;
using System.Text;
using System.Text.RegularExpressions;
using Skein.Core.Platform;

namespace Skein.Preprocessing.Video;

/// <summary>The user's <c>ffmpeg</c>, version 4 or later, as a child process. Cancelling or disposing kills it.</summary>
internal sealed partial class FfmpegProcess : IDisposable
{
    private static readonly TimeSpan ExitTimeout = TimeSpan.FromSeconds(30);

    private readonly ProcessTree tree;
    private readonly Thread logReader;
    private readonly Timer watchdog;
    private readonly TimeSpan timeout;
    private readonly CancellationTokenRegistration cancellation;
    private readonly Lock killing = new();
    private volatile string? firstError;
    private volatile bool hasTimedOut;
    private bool isKilled;

    /// <param name="arguments">Free of secrets, since other users can read them.</param>
    /// <param name="timeout">The longest time from <see cref="BeginWait"/> to <see cref="EndWait"/>.</param>
    /// <param name="cancellationToken">Kills the process.</param>
    /// <exception cref="IOException">ffmpeg is not installed, or cannot be started.</exception>
    public FfmpegProcess(IEnumerable<string> arguments, TimeSpan timeout, CancellationToken cancellationToken)
    {
        this.timeout = timeout;
        tree = Start(arguments);
        Input = tree.Process.StandardInput.BaseStream;
        Output = tree.Process.StandardOutput.BaseStream;
        StreamReader log = tree.Process.StandardError;
        logReader = new(() => ReadLog(log)) { IsBackground = true, Name = "ffmpeg log" };
        logReader.Start();
        watchdog = new(_ =>
        {
            hasTimedOut = true;
            Kill();
        });
        cancellation = cancellationToken.Register(Kill);
    }

    public Stream Input { get; }

    public Stream Output { get; }

    /// <summary>The first error or damage that ffmpeg has logged, or null. It may quote a camera's URL.</summary>
    public string? FirstError => firstError;

    public bool HasTimedOut => hasTimedOut;

    /// <summary>Whether the process has exited by itself. A signal gives 128 and its number, or 255 if ffmpeg handles it.</summary>
    public bool HasGivenUp => tree.Process.HasExited && tree.Process.ExitCode is not (-1 or (> 128 and < 160) or 255);

    /// <summary>Starts the timeout. When it expires, the process is killed, which ends a blocked read or write.</summary>
    public void BeginWait() => watchdog.Change(timeout, Timeout.InfiniteTimeSpan);

    public void EndWait() => watchdog.Change(Timeout.Infinite, Timeout.Infinite);

    /// <summary>Waits for the process to exit and for the rest of its log. Returns the reason if it has failed, or else null.</summary>
    public string? Finish()
    {
        if (!tree.Process.WaitForExit(ExitTimeout)) return $"ffmpeg did not exit within {ExitTimeout.TotalSeconds} s";
        logReader.Join(ExitTimeout);
        int code = tree.Process.ExitCode;
        return code == 0 ? null : firstError ?? $"ffmpeg exited with code {code}";
    }

    public void Dispose()
    {
        cancellation.Dispose();
        watchdog.Dispose();
        Kill();
        Finish();
        Input.Dispose();
        Output.Dispose();
        tree.Dispose();
    }

    private static ProcessTree Start(IEnumerable<string> arguments)
    {
        string program = SystemProcesses.Current.FindOnPath("ffmpeg")
            ?? throw new FileNotFoundException(
                $"video needs ffmpeg, which is not on the PATH: install it, as with '{SystemVideo.InstallCommand}'");
        var start = new ProcessStartInfo(program, ["-hide_banner", "-nostdin", "-nostats", "-loglevel", "level+warning", .. arguments])
        {
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
            RedirectStandardError = true,
            StandardInputEncoding = new UTF8Encoding(encoderShouldEmitUTF8Identifier: false),
            StandardErrorEncoding = Encoding.UTF8,
        };

        // This variable makes ffmpeg write a log file, which would hold a camera's password.
        start.Environment.Remove("FFREPORT");
        start.Environment["AV_LOG_FORCE_NOCOLOR"] = "1";
        try
        {
            return SystemProcesses.Current.Start(start);
        }
        catch (Win32Exception error)
        {
            throw new IOException($"{program} cannot be started: {error.Message}", error);
        }
    }

    private void ReadLog(StreamReader log)
    {
        using (log)
        {
            while (log.ReadLine() is { } line)
            {
                if (firstError is not null || HarmlessLine().IsMatch(line)) continue;
                if (ErrorLine().Match(line) is { Success: true } error) firstError = error.Groups["text"].Value;
            }
        }
    }

    private void Kill()
    {
        lock (killing)
        {
            if (isKilled) return;
            isKilled = true;
            if (tree.Process.HasExited) return;

            // The program may be a wrapper around the real one, or so new that it has no session yet.
            tree.Process.Kill();
            tree.Send(ProcessSignal.Kill);
        }
    }

    // A short packet and a server's refusal are only warnings.
    [GeneratedRegex(@"^(\[[^\]]+\] )*?(\[(error|fatal)\] |\[warning\] (?=HTTP error|.*corrupt (input packet|decoded)))(?<text>.+)")]
    private static partial Regex ErrorLine();

    // Intact clips log these as errors: repeated timestamps, a camera's own metadata and padding, and a start after trimming.
    [GeneratedRegex(@"^\[nut |\] (unable to decode APP|overread \d|SEI type|mmco: unref|co located POCs|number of reference frames)")]
    private static partial Regex HarmlessLine();
}
