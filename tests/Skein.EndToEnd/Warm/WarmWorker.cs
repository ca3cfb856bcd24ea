using System.Diagnostics;
using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>A process that runs one <c>skein</c> command after the other. Its code is <c>Commands</c> of Skein.TestWorker.</summary>
internal sealed class WarmWorker : IDisposable
{
    // A process that trains never returns memory to the system.
    private const long MemoryLimit = 800L << 20;
    private const int Succeeded = 0, Failed = 1, Refused = 2, Diagnosed = 3;

    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(2);

    private readonly Process process;
    private volatile bool isSpent;

    private WarmWorker(Process process) => this.process = process;

    /// <summary>False after a signal, or the failure of a rank or a coordinator, which may leave threads and timers running.</summary>
    public bool IsReusable
    {
        get
        {
            process.Refresh();
            return !isSpent && !process.HasExited && process.WorkingSet64 < MemoryLimit;
        }
    }

    public static async Task<WarmWorker> StartAsync()
    {
        string settings = Path.ChangeExtension(SkeinProcess.Program, null);
        string[] arguments =
        [
            "exec", "--runtimeconfig", $"{settings}.runtimeconfig.json", "--depsfile", $"{settings}.deps.json",
            Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll"), "commands", SkeinProcess.Program,
        ];
        var start = new ProcessStartInfo("dotnet", arguments)
        {
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
            RedirectStandardError = true,
        };
        SkeinProcess.Prepare(start);
        var worker = new WarmWorker(Process.Start(start)!);
        using Stream errors = Console.OpenStandardError();
        int code = await worker.RelayAsync(Stream.Null, errors).WaitAsync(Patience);
        return code == Succeeded ? worker : throw new InvalidOperationException($"a warm worker exited with code {code} as it started");
    }

    /// <summary>Returns the command's exit code, or the worker's if it dies. The caller limits the time, by killing the worker.</summary>
    public async Task<int> RunAsync(WarmCommand command, Stream output, Stream errors)
    {
        ProcessClaims.Claim(process.Id, command.Variables.GetValueOrDefault(ProcessClaims.TestVariable));
        await process.StandardInput.WriteLineAsync(JsonSerializer.Serialize(command));
        int code = await RelayAsync(output, errors);
        bool endedCleanly = code is Succeeded or Refused or Diagnosed || (code == Failed && command.Role == WarmCommand.PlainRole);
        if (!endedCleanly) isSpent = true;
        return code;
    }

    public void Signal(int signal)
    {
        isSpent = true;
        if (!process.HasExited) SkeinProcess.TrySignal(process.Id, signal);
    }

    public void Dispose()
    {
        process.Kill();
        process.WaitForExit(Patience);
        process.Dispose();
    }

    private async Task<int> RelayAsync(Stream output, Stream errors)
    {
        int?[] codes = await Task.WhenAll(
            CopyToExitCodeAsync(process.StandardOutput.BaseStream, output), CopyToExitCodeAsync(process.StandardError.BaseStream, errors));
        if (codes is [int code, not null]) return code;
        await process.WaitForExitAsync().WaitAsync(Patience);
        return process.ExitCode;
    }

    /// <returns>The exit code that follows the command's output; null if the stream ends first.</returns>
    private static async Task<int?> CopyToExitCodeAsync(Stream source, Stream destination)
    {
        byte[] buffer = new byte[16 << 10];
        while (true)
        {
            int count = await source.ReadAsync(buffer);
            if (count == 0) return null;
            int end = Array.IndexOf(buffer, (byte)0, 0, count);
            try
            {
                await destination.WriteAsync(buffer.AsMemory(0, end < 0 ? count : end));
            }
            catch (IOException)
            {
                // Like the console, ignore a pipe whose reader has gone.
            }

            if (end >= 0) return end + 1 < count ? buffer[end + 1] : source.ReadByte();
        }
    }
}
