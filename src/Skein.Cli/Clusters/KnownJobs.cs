using System.Collections.Concurrent;
using Skein.Hosting.Clusters;

namespace Skein.Cli.Clusters;

/// <summary>The jobs in the user's registry and on the default clusters, with the back ends that reach them.</summary>
internal sealed class KnownJobs : IDisposable
{
    private const string NameOne = "name one from skein jobs list";

    private readonly JobRegistry registry = JobRegistry.Default;
    private readonly ConcurrentBag<IDisposable> opened = [];

    /// <summary>Returns all jobs or only the user's own, oldest first. A cluster that cannot be asked is a warning.</summary>
    public async Task<IReadOnlyList<JobRecord>> ListAsync(bool onlyOwn, CancellationToken cancellationToken)
    {
        List<JobRecord> records = [.. registry.List(Messages.Report)];
        foreach (BackendSyntax syntax in BackendSyntax.All.Where(syntax => !(onlyOwn && syntax.ListsOthersJobs)))
        {
            try
            {
                if (Keep(syntax.Discover()) is not { } backend) continue;
                IReadOnlyList<SubmittedJob> jobs = await backend.ListAsync(cancellationToken);
                records.AddRange(jobs.Select(static job => new JobRecord(job)));
            }
            catch (ClusterException error)
            {
                Messages.Report($"cannot list the jobs on {syntax.Name}: {error.Message}");
            }
        }

        return [.. records.DistinctBy(static record => (record.Job.Backend, record.Job.Name, record.Job.Id))
            .OrderBy(static record => record.Job.SubmittedAt)];
    }

    /// <summary>Returns the latest job of a name, or the user's latest for null.</summary>
    /// <exception cref="UsageException">There is none.</exception>
    public async Task<JobRecord> FindAsync(string? name, CancellationToken cancellationToken) =>
        (name is null ? null : registry.Find(name))
        ?? (await ListAsync(onlyOwn: name is null, cancellationToken)).LastOrDefault(record => name is null || record.Job.Name == name)
        ?? throw new UsageException(
            name is null ? $"you have submitted no job from this machine: {NameOne}" : $"no job is named '{name}': see skein jobs list");

    /// <exception cref="UsageException">No job is active, or several are.</exception>
    public async Task<SubmittedJob> FindOnlyActiveAsync(CancellationToken cancellationToken)
    {
        List<SubmittedJob> active = [];
        foreach (JobRecord record in await ListAsync(onlyOwn: true, cancellationToken))
        {
            if (await TryGetStatusAsync(record, cancellationToken) is not { IsFinal: true }) active.Add(record.Job);
        }

        return active switch
        {
            [var only] => only,
            [] => throw new UsageException($"no job that you submitted from this machine is pending or running: {NameOne}"),
            _ => throw new UsageException($"name the job to cancel: {string.Join(", ", active.Select(static job => job.Name))}"),
        };
    }

    /// <summary>Refuses a name whose job is still active, since <c>skein jobs</c> would lose that job.</summary>
    /// <exception cref="UsageException">The name is in use.</exception>
    public async Task CheckUnusedAsync(string name, CancellationToken cancellationToken)
    {
        if (registry.Find(name) is { } record && await TryGetStatusAsync(record, cancellationToken) is { IsFinal: false } status)
        {
            throw new UsageException($"a job named {name} is already {status}: run skein jobs cancel {name}, or choose another --name");
        }
    }

    /// <summary>Returns a job's status, or null after a warning if its cluster cannot be asked.</summary>
    public async Task<JobStatus?> TryGetStatusAsync(JobRecord record, CancellationToken cancellationToken)
    {
        try
        {
            return record.Result ?? await RunnerOf(record.Job).GetStatusAsync(record.Job, cancellationToken);
        }
        catch (ClusterException error)
        {
            Messages.Report($"the state of job {record.Job.Name} is unknown: {error.Message}");
            return null;
        }
    }

    public ClusterRunner RunnerOf(SubmittedJob job)
    {
        BackendSyntax syntax = BackendSyntax.All.FirstOrDefault(syntax => syntax.Name == job.Backend)
            ?? throw new ClusterException($"job {job.Name} runs on '{job.Backend}', which this skein does not know");
        return new ClusterRunner(Keep(syntax.Open(job))!) { Registry = registry };
    }

    public void Dispose()
    {
        foreach (IDisposable backend in opened) backend.Dispose();
    }

    private IClusterBackend? Keep(IClusterBackend? backend)
    {
        if (backend is IDisposable disposable) opened.Add(disposable);
        return backend;
    }
}
