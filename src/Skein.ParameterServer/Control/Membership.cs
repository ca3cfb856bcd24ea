using Skein.Core.Notices;

namespace Skein.ParameterServer.Control;

/// <summary>
/// The rules of a job's membership: who may join, what the loss of a member means, and when the job has failed or
/// finished. Both are final: afterwards nothing changes. Times count from the job's start. Not thread-safe.
/// </summary>
internal sealed class Membership(CoordinatorOptions options)
{
    // A coordinator that was held up for longer than this has not read what the members said meanwhile.
    private static readonly TimeSpan LongestTick = TimeSpan.FromSeconds(1);

    private readonly ShardMap shards = new(options.Servers, options.Replicas);
    private readonly SortedDictionary<int, Member> workers = [];
    private readonly HashSet<int> absent = [];
    private readonly HashSet<int> newcomers = [];
    private TimeSpan lastTick;
    private bool requiresAdmission;

    /// <summary>The job's state as members see it; another object after every change.</summary>
    public JobView View { get; private set; } = new() { Settings = options.Settings };

    /// <summary>The workers that everybody's contribution is waited for: those alive, and those that the job still expects.</summary>
    public IReadOnlyCollection<int> AwaitedWorkers => [.. View.Workers.Except(newcomers).Concat(MissingWorkers).Order()];

    /// <summary>Whether extra workers can no longer join.</summary>
    public bool IsClosed { get; private set; }

    private IEnumerable<int> MissingWorkers =>
        Enumerable.Range(0, options.Workers).Where(rank => !workers.ContainsKey(rank) && !absent.Contains(rank));

    /// <summary>Gives a process its place in the job.</summary>
    /// <exception cref="ParameterServerException">It has none; says why.</exception>
    public Member Register(Registration registration, TimeSpan now)
    {
        if (View.Failure is { } failure) throw new ParameterServerException(failure);
        if (View.Finished) throw new ParameterServerException("cannot join the job: it has already finished");
        int number = NumberOf(registration);
        Member member = registration is ServerRegistration server
            ? shards.Add(server, number, now)
            : AddWorker((WorkerRegistration)registration, number, now);
        Change(View);
        return member;
    }

    /// <summary>Returns the number that a process is to have: the one that it asks for, or the next that is free.</summary>
    public int NumberOf(Registration registration) => registration switch
    {
        WorkerRegistration { Rank: WorkerRegistration.Extra } => Math.Max(options.Workers, workers.Keys.LastOrDefault() + 1),
        WorkerRegistration worker => worker.Rank,
        ServerRegistration server => server.Number ?? shards.FirstFree,
        _ => throw new ArgumentException(
            $"{registration.GetType().Name} is neither a worker nor a server registration", nameof(registration)),
    };

    /// <summary>A worker's process has ended: nobody waits for one that had not registered.</summary>
    public void DepartWorker(int worker, string how)
    {
        if (View.HasEnded || !MissingWorkers.Contains(worker)) return;
        if (options.Elastic && worker != 0)
        {
            absent.Add(worker);
            Change(View);
        }
        else
        {
            Fail($"worker {worker} {how} before it joined the job: check that its program calls ParameterServerStrategy.JoinAsync");
        }
    }

    /// <summary>A server's process has ended: nobody waits for one that had not registered.</summary>
    public void DepartServer(int server, string how)
    {
        if (shards.Missing.Contains(server)) Fail($"server-{server} {how} before it joined the job; see its log");
    }

    /// <summary>Lets no worker join in addition from now on.</summary>
    public void Close() => IsClosed = true;

    /// <summary>Makes further extra workers newcomers, for which nobody waits until they are admitted.</summary>
    public void RequireAdmission() => requiresAdmission = true;

    public bool IsNewcomer(int worker) => newcomers.Contains(worker);

    public void Admit(int worker) => newcomers.Remove(worker);

    /// <summary>A member finished well. A server has to stay until all workers have left.</summary>
    public void Leave(Member member)
    {
        if (member.Registration is ServerRegistration && !View.HasEnded)
        {
            Lose(member, "it left while workers were still running");
            return;
        }

        if (member.State != MemberState.Alive) return;
        member.State = MemberState.Left;
        if (!View.HasEnded) Change(View);
    }

    /// <summary>A member cannot go on.</summary>
    public void Fail(Member member, string message)
    {
        if (member.State == MemberState.Alive)
        {
            Fail(message.StartsWith($"{member.Name} ", StringComparison.Ordinal) ? message : $"{member.Name}: {message}");
        }
    }

    /// <summary>The job cannot go on.</summary>
    public void Fail(string message)
    {
        if (!View.HasEnded) Change(View with { Failure = message });
    }

    /// <summary>A member is gone without having left.</summary>
    public void Lose(Member member, string reason)
    {
        if (member.State != MemberState.Alive) return;
        member.State = MemberState.Lost;
        member.LossReason = reason;
        if (View.HasEnded) return;
        string? failure = member.Registration is ServerRegistration ? shards.Remove(member, reason)
            : options.Elastic && member.Id != 0 ? null
            : $"{member} was lost: {reason}; "
                + (options.Elastic
                    ? "worker 0 is the leader and cannot be replaced: restart the job"
                    : "restart the job, with --balance if it should survive worker failures");
        Change(View with { Failure = failure });
    }

    /// <summary>Looks who has been silent or missing for too long.</summary>
    public void Tick(TimeSpan now)
    {
        TimeSpan gap = now - lastTick;
        lastTick = now;
        foreach (Member member in shards.Servers.Concat(workers.Values).Where(member => member.State == MemberState.Alive).ToArray())
        {
            if (gap > LongestTick) member.LastHeard += gap;
            TimeSpan limit = member.Registration is ServerRegistration ? options.ServerHeartbeatTimeout : options.WorkerHeartbeatTimeout;
            if (now - member.LastHeard > limit) Lose(member, $"it has sent no heartbeat for {limit.TotalSeconds:0.###} s");
        }

        if ((!shards.IsReady || MissingWorkers.Any()) && now > options.Timeout)
        {
            Fail(
                $"waited {options.Timeout.TotalSeconds:0.###} s for {DescribeMissing()} to register; see their logs, "
                + "or raise SKEIN_TIMEOUT_SECONDS");
        }
    }

    private Member AddWorker(WorkerRegistration registration, int rank, TimeSpan now)
    {
        string process = $"process {registration.ProcessId} on {registration.HostName} cannot join";
        if (registration.Rank == WorkerRegistration.Extra)
        {
            if (!options.Elastic)
            {
                throw new ParameterServerException(
                    $"{process}: this job has partitioned its data among a fixed {options.Workers} workers; start it with --balance so "
                    + "that workers can join");
            }

            if (IsClosed) throw new ParameterServerException($"{process}: the workers of this job have finished training");
            if (requiresAdmission) newcomers.Add(rank);
        }
        else if (rank < 0 || rank >= options.Workers)
        {
            throw new ParameterServerException($"{process} as worker {rank}: the workers of this job are 0 to {options.Workers - 1}");
        }
        else if (absent.Contains(rank))
        {
            throw new ParameterServerException(
                $"{process} as worker {rank}: the launcher has already reported that worker as failed; join as an extra worker instead");
        }
        else if (workers.TryGetValue(rank, out Member? other))
        {
            // An id is not used again: servers drop what comes twice from one worker.
            throw new ParameterServerException(
                $"{process} as worker {rank}: {other} has "
                + (other.State == MemberState.Alive
                    ? "already joined; two processes were started with this rank"
                    : "already joined and left; join as an extra worker instead"));
        }

        var member = new Member(rank, registration, $"worker {rank}", now);
        workers.Add(rank, member);
        return member;
    }

    private void Change(JobView next)
    {
        int[] alive = [.. workers.Values.Where(worker => worker.State == MemberState.Alive).Select(worker => worker.Id)];
        View = next with
        {
            Generation = shards.Generation,
            Shards = shards.View,
            Ready = shards.IsReady,
            Workers = alive,
            WorkerTokens = workers.ToDictionary(static worker => worker.Key, static worker => worker.Value.Token),
            ServerTokens = shards.Servers.ToDictionary(static server => server.Id, static server => server.Token),
            Finished = next.Finished || (next.Failure is null && alive.Length == 0 && workers.Count > 0 && !MissingWorkers.Any()),
        };
    }

    private string DescribeMissing()
    {
        string servers = Numbers("server", shards.Missing.Select(static server => server + 1));
        if (servers.Length > 0) servers += $" of {shards.Expected}";
        string missing = Numbers("worker", MissingWorkers);
        return servers.Length > 0 && missing.Length > 0 ? $"{servers} and {missing}" : servers + missing;
    }

    private static string Numbers(string noun, IEnumerable<int> numbers)
    {
        int[] list = [.. numbers];
        return list.Length == 0 ? "" : $"{noun}{(list.Length > 1 ? "s" : "")} {RankList.Format(list)}";
    }
}
