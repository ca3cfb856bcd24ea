using System.CommandLine;
using System.Text.Json.Nodes;
using Skein.Hosting.Clusters;
using Skein.Hosting.Launching;

namespace Skein.Cli.Clusters;

/// <summary><c>skein jobs</c>: lists, inspects and cancels submitted jobs.</summary>
internal static class JobsCommand
{
    private static readonly Argument<string?> Name = new("NAME")
    {
        Description = "Job name [default: for list, all jobs; for cancel, your only unfinished job; otherwise your latest job]",
        Arity = ArgumentArity.ZeroOrOne,
    };

    private static readonly Option<bool> Follow = new("--follow", "-f") { Description = "Keep printing until the job ends" };

    public static Command Create() => new("jobs", "List, inspect and cancel the jobs of skein submit")
    {
        Subcommand(new("list", "List submitted jobs with their states") { Name }, ListAsync),
        Subcommand(new("status", "Print a job's state, and why it is pending or has failed") { Name }, StatusAsync),
        Subcommand(new("logs", "Print a job's output") { Name, Follow }, LogsAsync),
        Subcommand(new("cancel", "Stop a job with SIGTERM, so that it saves, and clean up") { Name }, CancelAsync),
    };

    private static Command Subcommand(Command command, Func<ParseResult, KnownJobs, CancellationToken, Task> run)
    {
        command.SetAction(async (parsed, cancellationToken) =>
        {
            using var interruption = new Interruption(cancellationToken: cancellationToken);
            using var jobs = new KnownJobs();
            await run(parsed, jobs, interruption.Token);
            return 0;
        });
        return command;
    }

    private static async Task ListAsync(ParseResult parsed, KnownJobs jobs, CancellationToken cancellationToken)
    {
        IReadOnlyList<JobRecord> records = parsed.GetValue(Name) is { } name
            ? [await jobs.FindAsync(name, cancellationToken)]
            : await jobs.ListAsync(onlyOwn: false, cancellationToken);
        JsonObject[] rows = await Task.WhenAll(records.Select(async record =>
            JobReport.Of(record.Job, await jobs.TryGetStatusAsync(record, cancellationToken))));
        parsed.Print(new { Jobs = rows }, rows.Length == 0 ? ["no jobs: start one with skein submit"] : Table(records, rows));
    }

    private static async Task StatusAsync(ParseResult parsed, KnownJobs jobs, CancellationToken cancellationToken)
    {
        JobRecord record = await jobs.FindAsync(parsed.GetValue(Name), cancellationToken);
        Print(parsed, record.Job, record.Result ?? await jobs.RunnerOf(record.Job).GetStatusAsync(record.Job, cancellationToken));
    }

    private static async Task LogsAsync(ParseResult parsed, KnownJobs jobs, CancellationToken cancellationToken)
    {
        SubmittedJob job = (await jobs.FindAsync(parsed.GetValue(Name), cancellationToken)).Job;
        JsonArray? lines = parsed.GetValue(CommonOptions.Json) ? [] : null;
        Action<string> print = lines is null ? Console.WriteLine : line => lines.Add((JsonNode)line);
        bool hasLines = await jobs.RunnerOf(job).ReadLogsAsync(job, parsed.GetValue(Follow), print, cancellationToken);
        if (!hasLines && await jobs.TryGetStatusAsync(new JobRecord(job), cancellationToken) is { } status)
        {
            string cause = status.IsFinal ? "printed nothing, or the cluster has removed its output" : "has printed nothing yet";
            Messages.Report($"job {job.Name} {cause}; it {JobReport.Ending(status)}");
        }

        if (lines is not null) Console.WriteLine(new JsonObject { ["name"] = job.Name, ["lines"] = lines }.ToJsonString());
    }

    private static async Task CancelAsync(ParseResult parsed, KnownJobs jobs, CancellationToken cancellationToken)
    {
        SubmittedJob job = parsed.GetValue(Name) is { } name
            ? (await jobs.FindAsync(name, cancellationToken)).Job
            : await jobs.FindOnlyActiveAsync(cancellationToken);
        Print(parsed, job, await jobs.RunnerOf(job).CancelAsync(job, cancellationToken));
    }

    private static void Print(ParseResult parsed, SubmittedJob job, JobStatus status) =>
        parsed.Print(JobReport.Of(job, status), $"job {job.Name} ({job.Backend} {job.Id}) {JobReport.Ending(status)}");

    private static IEnumerable<string> Table(IReadOnlyList<JobRecord> records, JsonObject[] rows) => Printing.Columns(
    [
        ["NAME", "BACKEND", "ID", "SUBMITTED", "STATE", "EXIT", "REASON"],
        .. records.Zip(rows, static (record, row) => new[]
        {
            record.Job.Name, record.Job.Backend, record.Job.Id, $"{record.Job.SubmittedAt.ToLocalTime():yyyy-MM-dd HH:mm}",
            $"{row["state"]}", $"{row["exit_code"]}", $"{row["reason"]}",
        }),
    ]);
}
