using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Hosting.Clusters;

namespace Skein.Jobs.Tuning;

/// <summary>Submits trials to a cluster. A job outlives a killed tuner, so a resumed study follows it rather than repeat it.</summary>
internal sealed class ClusterTrials(JobTuner tuner, Study study, JobSpec spec, TuningMetric metric) : JobTrials(tuner, study, spec, metric)
{
    protected override async Task<(TrainSummary? Summary, string? Failure)> TrainAsync(
        Trial trial, JobSpec job, CancellationToken cancellationToken)
    {
        ClusterJob template = Tuner.ClusterJob;
        int workers = JobResolver.Validate(job).WorldSize;
        if (workers % template.Nodes != 0) return (null, $"--workers is {workers}, which is not a multiple of the {template.Nodes} nodes");
        var output = new JobLog();
        ClusterRunner cluster = Tuner.Cluster! with { Output = output.Add };
        string name = NameOf(trial);
        if (Study.Resume && await FindUnfinishedAsync(cluster, name, cancellationToken) is { } earlier)
        {
            JobStatus ended = await cluster.FollowAsync(earlier, cancellationToken);
            if (ended.State == JobState.Succeeded && (FindSummary(job) ?? output.Summary) is { } summary) return (summary, null);
            cancellationToken.ThrowIfCancellationRequested();
            output.Clear();
        }

        IEnumerable<string> options = JobOption.All.Where(static option => option.Name != "--workload")
            .SelectMany(option => option.ToArguments(job));
        JobRecord record = await cluster.RunAsync(
            template with
            {
                Name = name,
                RunDirectory = job.RunDirectory,
                Arguments = [.. template.Arguments, job.Workload!, .. options, "--json"],
                WorkersPerNode = workers / template.Nodes,
                Detach = false,
            },
            cancellationToken);
        if (record.Result!.State == JobState.Succeeded) return (FindSummary(job) ?? output.Summary, null);
        cancellationToken.ThrowIfCancellationRequested();
        return (null, $"job {name}: {output.Error ?? record.Result.ToString()}");
    }

    private static async Task<SubmittedJob?> FindUnfinishedAsync(ClusterRunner cluster, string name, CancellationToken cancellationToken) =>
        cluster.Registry?.Find(name) is { Result: null } known
            ? known.Job
            : (await cluster.Backend.ListAsync(cancellationToken)).LastOrDefault(job => job.Name == name);

    private string NameOf(Trial trial)
    {
        byte[] hash = SHA256.HashData(Encoding.UTF8.GetBytes(Path.TrimEndingDirectorySeparator(Path.GetFullPath(Study.Directory!))));
        return $"tune-{Convert.ToHexStringLower(hash, 0, 4)}-{trial.Number}-{trial.Values.Count}";
    }

    /// <summary>Finds a job's summary and error in its output, since the tuner may not see its run directory.</summary>
    private sealed class JobLog
    {
        private string? json;

        public string? Error { get; private set; }

        public TrainSummary? Summary
        {
            get
            {
                try
                {
                    return json is null ? null : JsonSerializer.Deserialize<TrainSummary>(json, TrainSummary.Json);
                }
                catch (JsonException)
                {
                    return null;
                }
            }
        }

        // Back ends may put a node's name before each line.
        public void Add(string line)
        {
            if (line.IndexOf("{\"workload\":", StringComparison.Ordinal) is >= 0 and var start) json = line[start..];
            else if (line.IndexOf(Messages.Prefix, StringComparison.Ordinal) is >= 0 and var prefix)
            {
                // A rank's error is followed by its launcher's, which names only the exit code.
                string message = line[(prefix + Messages.Prefix.Length)..];
                bool isLaunchers = message.Contains(" exited with code ", StringComparison.Ordinal);
                if (Error is null || !isLaunchers) Error = message;
            }
        }

        public void Clear() => (json, Error) = (null, null);
    }
}
