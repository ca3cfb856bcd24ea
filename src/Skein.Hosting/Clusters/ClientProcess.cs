using System.Diagnostics;
using System.Runtime.CompilerServices;
using System.Text;
using Skein.Hosting.Launching;

namespace Skein.Hosting.Clusters;

/// <summary>A running client program of a cluster, such as <c>sbatch</c> or <c>ssh</c>. Disposing kills it.</summary>
internal sealed class ClientProcess : IDisposable
{
    // A connection that ssh keeps for sharing may hold the client's stderr open after the client has exited.
    private static readonly TimeSpan ErrorDrain = TimeSpan.FromSeconds(2);

    private readonly ProcessTree tree;
    private readonly Process process;
    private readonly List<string> errors = [];
    private readonly Task errorsRead;

    private ClientProcess(ProcessTree tree)
    {
        (this.tree, process) = (tree, tree.Process);
        errorsRead = ReadErrorsAsync();
    }

    public Stream Input => process.StandardInput.BaseStream;

    /// <summary>The non-empty lines of standard error so far.</summary>
    public IReadOnlyList<string> Errors
    {
        get
        {
            lock (errors) return [.. errors];
        }
    }

    /// <param name="program">A name on the PATH.</param>
    /// <param name="arguments">Its arguments.</param>
    /// <param name="remedy">What to do if the program is missing.</param>
    /// <param name="isWithheld">Selects variables that the program must not inherit. The job secret is always withheld.</param>
    /// <exception cref="ClusterException">The program is not installed.</exception>
    public static ClientProcess Start(string program, IEnumerable<string> arguments, string remedy, Func<string, bool>? isWithheld = null)
    {
        string path = ProgramPath.TryFind(program) ?? throw new ClusterException($"{program} is not on the PATH: {remedy}");
        var start = new ProcessStartInfo(path, arguments)
        {
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
            RedirectStandardError = true,
            StandardOutputEncoding = Encoding.UTF8,
            StandardErrorEncoding = Encoding.UTF8,
        };
        foreach (string name in start.Environment.Keys.ToArray())
        {
            bool isOfThisJob = name is "SKEIN_JOB_SECRET" or "SKEIN_JOB_SECRET_FILE" or "SKEIN_JOB_ID" or "SKEIN_JOB_SPEC"
                or "SKEIN_JOB_STORED";
            if (isOfThisJob || isWithheld?.Invoke(name) == true) start.Environment.Remove(name);
        }

        // Ctrl-C must not kill the client that is needed to cancel the job.
        return new ClientProcess(SystemProcesses.Current.Start(start));
    }

    /// <summary>Writes to standard input. If the program has exited, its exit code says why, so that is no error here.</summary>
    public async Task SendAsync(string text, CancellationToken cancellationToken)
    {
        try
        {
            await Input.WriteAsync(Encoding.UTF8.GetBytes(text), cancellationToken).ConfigureAwait(false);
            await Input.FlushAsync(cancellationToken).ConfigureAwait(false);
        }
        catch (IOException)
        {
        }
    }

    public void CloseInput()
    {
        try
        {
            Input.Close();
        }
        catch (IOException)
        {
            // The program has exited.
        }
    }

    public async IAsyncEnumerable<string> ReadLinesAsync([EnumeratorCancellation] CancellationToken cancellationToken)
    {
        while (await process.StandardOutput.ReadLineAsync(cancellationToken).ConfigureAwait(false) is { } line) yield return line;
    }

    /// <summary>Returns the exit code, once <see cref="Errors"/> is complete.</summary>
    public async Task<int> ExitAsync(CancellationToken cancellationToken)
    {
        await process.WaitForExitAsync(cancellationToken).ConfigureAwait(false);
        await Task.WhenAny(errorsRead, Task.Delay(ErrorDrain, cancellationToken)).ConfigureAwait(false);
        return process.ExitCode;
    }

    public void Dispose()
    {
        CloseInput();
        process.Kill();
        process.StandardOutput.Dispose();
        process.StandardError.Dispose();
        tree.Dispose();
    }

    private async Task ReadErrorsAsync()
    {
        StreamReader reader = process.StandardError;
        try
        {
            while (await reader.ReadLineAsync().ConfigureAwait(false) is { } line)
            {
                if (string.IsNullOrWhiteSpace(line)) continue;
                lock (errors) errors.Add(line.Trim());
            }
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException or OperationCanceledException)
        {
            // Disposed.
        }
    }
}
