using System.Text.RegularExpressions;
using Skein.Hosting.Launching;

namespace Skein.Hosting.Clusters.Slurm;

/// <summary>Runs Slurm's commands.</summary>
/// <param name="configuration">The value of <c>SLURM_CONF</c> at submission; null for the current one.</param>
/// <param name="cluster">The cluster to which sbatch sent the job; null for the local one.</param>
internal sealed partial class SlurmClient(string? configuration, string? cluster = null)
{
    private static readonly TimeSpan Timeout = TimeSpan.FromMinutes(2);

    /// <summary>Returns a command's output, and its error messages as one line if it failed.</summary>
    /// <exception cref="ClusterException">The command is not installed, or did not finish in time.</exception>
    public async Task<(IReadOnlyList<string> Lines, string? Error)> RunAsync(
        string program, string[] arguments, string input, CancellationToken cancellationToken)
    {
        const string Remedy = "run this on a login node of the Slurm cluster";
        if (cluster is not null) arguments = [.. arguments, $"--clusters={cluster}"];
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
            throw ClusterException.Temporary(
                $"{program} did not finish within {Timeout.TotalSeconds} s: check the cluster with scontrol ping");
        }
    }

    /// <summary>Returns whether an error says that the controller is down or overloaded, or that the user's queue is full.</summary>
    public static bool IsTemporary(string error) => Temporary().IsMatch(error);

    // Users' default filters would hide the job, some defaults of sbatch have no option that undoes them, and an enclosing allocation's
    // variables would be applied to the new job's srun.
    private static bool IsWithheld(string name) =>
        name is "SBATCH_ARRAY_INX" or "SBATCH_ERROR" or "SBATCH_WAIT"
        || name.StartsWith("SQUEUE_", StringComparison.Ordinal) || name.StartsWith("SCANCEL_", StringComparison.Ordinal)
        || (Environment.GetEnvironmentVariable("SLURM_JOB_ID") is not null && name.StartsWith("SLURM_", StringComparison.Ordinal)
            && !name.StartsWith("SLURM_CONF", StringComparison.Ordinal) && name != "SLURM_JWT");

    [GeneratedRegex("^s[a-z]+: ((error|fatal): )?")]
    private static partial Regex Prefix();

    [GeneratedRegex(
        "contact slurm controller|timed out|temporarily|try again|Zero Bytes were|MaxSubmit|GrpSubmit|Connection refused|standby mode",
        RegexOptions.IgnoreCase)]
    private static partial Regex Temporary();
}
