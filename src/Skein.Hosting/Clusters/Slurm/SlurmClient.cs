using System.Text.RegularExpressions;

namespace Skein.Hosting.Clusters;

/// <summary>Runs Slurm's commands.</summary>
/// <param name="configuration">The value of <c>SLURM_CONF</c> at submission; null for the current one.</param>
internal sealed partial class SlurmClient(string? configuration)
{
    private static readonly TimeSpan Timeout = TimeSpan.FromMinutes(2);

    /// <summary>Returns a command's output, and its error messages as one line if it failed.</summary>
    /// <exception cref="ClusterException">The command is not installed, or did not finish in time.</exception>
    public async Task<(IReadOnlyList<string> Lines, string? Error)> RunAsync(
        string program, string[] arguments, string input, CancellationToken cancellationToken)
    {
        const string Remedy = "run this on a login node of the Slurm cluster";
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(Timeout);
        using ClientProcess process = configuration is null || ProgramPath.TryFind(program) is null
            ? ClientProcess.Start(program, arguments, Remedy, IsWithheld)
            : ClientProcess.Start("env", [$"SLURM_CONF={configuration}", program, .. arguments], Remedy, IsWithheld);
        try
        {
            await process.SendAsync(input, limit.Token).ConfigureAwait(false);
            process.CloseInput();
            List<string> lines = await process.ReadLinesAsync(limit.Token).ToListAsync(limit.Token).ConfigureAwait(false);
            int code = await process.ExitAsync(limit.Token).ConfigureAwait(false);
            if (code == 0) return (lines, null);
            string error = string.Join("; ", process.Errors.Select(static line => Prefix().Replace(line, "")).Distinct().Take(4));
            return (lines, error.Length > 0 ? error : $"{program} exited with code {code}");
        }
        catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
        {
            throw new ClusterException($"{program} did not finish within {Timeout.TotalSeconds} s: check the cluster with scontrol ping");
        }
    }

    // Users' default filters would hide the job, and an enclosing allocation's variables would be applied to the new job's srun.
    private static bool IsWithheld(string name) =>
        name.StartsWith("SQUEUE_", StringComparison.Ordinal) || name.StartsWith("SCANCEL_", StringComparison.Ordinal)
        || (Environment.GetEnvironmentVariable("SLURM_JOB_ID") is not null && name.StartsWith("SLURM_", StringComparison.Ordinal)
            && !name.StartsWith("SLURM_CONF", StringComparison.Ordinal) && name != "SLURM_JWT");

    [GeneratedRegex("^s[a-z]+: ((error|fatal): )?")]
    private static partial Regex Prefix();
}
