using System.Diagnostics.CodeAnalysis;
using Skein.Core;
using Skein.Federated;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Makes a <see cref="DistributedLoop"/> a site of a federation. The program's first loop over <c>Epochs</c> becomes the federation's
/// rounds; see <see cref="SiteRounds"/>. Any step outside those rounds is refused, because it would leave a model that is not the shared
/// one.
/// </summary>
[SuppressMessage("Design", "CA1001", Justification = "The loop that enumerates the rounds disposes them.")]
internal sealed class LoopSite
{
    private readonly LoopJob job;
    private readonly FederatedClientOptions options;
    private readonly SiteLaunch? launch;

    // The program's own settings, of which a site uses neither the strategy nor the checkpoints.
    private readonly DistributedLoopOptions loopOptions;
    private SiteRounds? rounds;

    private LoopSite(LoopJob job, DistributedLoopOptions loopOptions, FederatedClientOptions options, SiteLaunch? launch)
    {
        this.job = job;
        this.loopOptions = loopOptions;
        this.options = options;
        this.launch = launch;
    }

    /// <summary>Whether the coordinator has accepted the model, after which an error is not reported as a refused command.</summary>
    public bool IsAccepted { get; set; }

    /// <summary>Returns the site that the command or the program asks for; null if the loop is no site.</summary>
    /// <param name="job">The loop's job.</param>
    /// <param name="loopOptions">The program's settings.</param>
    /// <param name="given">The federation among them, or null.</param>
    public static LoopSite? Find(LoopJob job, DistributedLoopOptions loopOptions, FederatedClientOptions? given)
    {
        SiteLaunch? launch = SiteLaunch.Read();
        FederatedClientOptions? options = launch?.Options ?? given;
        if (options is null) return null;
        if (launch is not null && given is not null)
        {
            HostProcess.WriteLine("warning: the program's Federation has no effect: the options of skein federated client apply");
        }

        return new LoopSite(job, loopOptions, options, launch);
    }

    /// <summary>Returns the refusal of a coordinator that trains a model of its own.</summary>
    public static string NeedsWeights(Uri server) =>
        $"the coordinator at {server} trains one of Skein's models, which a program cannot join: start it with --weights";

    /// <summary>Returns the epochs of the federation's rounds; null for any later loop over epochs, which just counts.</summary>
    /// <param name="count">The number of epochs that the program asks for.</param>
    public LoopSource<int>? CreateRounds(int count)
    {
        if (rounds is not null) return null;
        if (FindUnsupported() is { } problem) Fail(new FederatedException(problem));
        if (loopOptions.Strategy is not null) job.Warn("the program's Strategy has no effect at a site, which is a single process");
        if (loopOptions.Checkpoints is not null)
        {
            job.Warn("the program's Checkpoints have no effect at a site, which resumes from the coordinator and its own state folder");
        }

        return rounds = new SiteRounds(job, this, options, count);
    }

    /// <summary>Counts the samples of a call of <c>Step</c> or <c>Backward</c>, or refuses the call if no round is open.</summary>
    public void RecordStep(Tensor? loss, double? weight)
    {
        if (rounds is null)
        {
            Fail(new FederatedException(
                "the program trains outside loop.Epochs, but only those epochs are a federation's rounds: put all training inside one "
                + "foreach over loop.Epochs, which may contain loop.Steps"));
        }

        if (!rounds.IsInRound)
        {
            Fail(new FederatedException(
                "the program trains again after the federation's last round, so its model would not be the shared one: put all training "
                + "inside one foreach over loop.Epochs. The coordinator has the shared weights"));
        }

        if (loss is not null) rounds.CountBatch(weight);
    }

    /// <summary>Says that a model which is saved inside a round, such as the best one so far, is not the shared one.</summary>
    public void RecordSave()
    {
        if (rounds is not { IsInRound: true }) return;
        job.Inform("inside an epoch, the model has this site's own training since the round began, and Save writes that: for the shared "
            + "weights, save after the loop, and load no earlier file before that");
    }

    /// <summary>Runs a part of the federation, and ends the job if that fails.</summary>
    public bool Run(Func<bool> work)
    {
        try
        {
            return work();
        }
        catch (FederatedException error)
        {
            Fail(error);
            throw;
        }
    }

    /// <summary>Tells the command how the federation has ended. Without the command, it prints the privacy of the shared weights.</summary>
    public void Report(SiteReport report)
    {
        if (launch is not null) launch.WriteReport(report);
        else if (report.Statement is { } statement) HostProcess.WriteLine(Notice.Printable(statement.Text));
    }

    /// <summary>Ends the job. The command prints the error, so a program that it has started exits without a stack trace.</summary>
    [DoesNotReturn]
    public void Fail(FederatedException error)
    {
        if (launch is not null)
        {
            launch.WriteReport(new SiteReport { Error = error.Message, IsRefusal = !IsAccepted });
            AppDomain.CurrentDomain.UnhandledException += (_, unhandled) =>
            {
                if (unhandled.ExceptionObject == error) Environment.Exit(1);
            };
        }

        job.Fail(error);
    }

    private string? FindUnsupported()
    {
        if (job.Group.WorldSize > 1 || job.IsElastic || job.Checkpoints is not null || job.Generation.Strategy is not DataParallel)
        {
            return "a site is a single process, so it takes no ranks, strategy or checkpoints from a launcher: start the program without "
                + "skein launch, torchrun or mpirun";
        }

        if (job.Models.All.Count > 1)
        {
            return $"a federation shares one model, but the loop has {job.Models.All.Count}: put them into one module, such as "
                + "nn.Sequential(first, second), and pass that module to the loop and to Add, with each optimizer";
        }

        return launch?.ReadReport() is null
            ? null
            : "another DistributedLoop of this program has already taken part in the federation: train with only one at a site";
    }
}
