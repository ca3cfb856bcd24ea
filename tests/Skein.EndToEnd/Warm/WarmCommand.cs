using System.Diagnostics;
using System.Text.RegularExpressions;

namespace Skein.EndToEnd;

/// <summary>A <c>skein</c> command for a <see cref="WarmWorker"/>, with its working directory and its complete environment.</summary>
internal sealed partial record WarmCommand(string[] Arguments, string Folder, Dictionary<string, string> Variables)
{
    /// <summary>The <see cref="Role"/> of launchers and of commands that run alone.</summary>
    public const string PlainRole = "plain";

    /// <summary>The environment in which every worker starts.</summary>
    public static IReadOnlyDictionary<string, string> DefaultVariables { get; } = ReadDefaultVariables();

    /// <summary>The executable that the command takes for its own, and so starts as its ranks.</summary>
    public string Program { get; } = StandInServer.Script;

    /// <summary>Commands of one role run mostly the same code, so they share workers.</summary>
    public string Role => Arguments switch
    {
        ["federated", "server", ..] => "coordinator",
        _ when Variables.ContainsKey("RANK") => "rank",
        _ => PlainRole,
    };

    /// <summary>Whether the command depends on state that a process sets only once, or would leave such state behind.</summary>
    public bool NeedsNewProcess()
    {
        bool measuresProcess = Arguments is ["doctor" or "bench" or "plan", ..];
        bool changesProcess = Arguments is not ["launch", ..] && Arguments.Any(LastingArgument().IsMatch);
        bool hasStartupVariable = Variables.Keys.Union(DefaultVariables.Keys)
            .Where(name => Variables.GetValueOrDefault(name, "") != DefaultVariables.GetValueOrDefault(name, ""))
            .Any(static name => !VariableOfOneCommand().IsMatch(name));
        return measuresProcess || changesProcess || hasStartupVariable || HasLastingFaults();
    }

    // Other faults run on timers that outlive the command, or freeze the stand-in instead of the worker.
    private bool HasLastingFaults()
    {
        if (!Variables.ContainsKey("SKEIN_CHAOS")) return false;
        return !Arguments.Any(FaultsAtSteps().IsMatch);
    }

    private static Dictionary<string, string> ReadDefaultVariables()
    {
        var start = new ProcessStartInfo();
        SkeinProcess.Prepare(start);
        return start.Environment.ToDictionary(static pair => pair.Key, static pair => pair.Value!);
    }

    // Workload assemblies, object stores and exporters of metrics stay registered.
    [GeneratedRegex(@"\.dll|://(?<!https://)|^--metrics-|^--otlp")]
    private static partial Regex LastingArgument();

    // These are read by each command, or only affect speed. SKEIN_RESTARTS is absent: the replacement of a killed rank is a new process.
    [GeneratedRegex(
        """
        ^( (LOCAL_)?(RANK|WORLD_SIZE) | MASTER_(ADDR|PORT) | PATH | PWD | OLDPWD | SHLVL | TERM | _
         | SKEIN_(DISPENSABLE|SERVER_SETTINGS|GRACE_SECONDS|CORE_SHARE)
         | MALLOC_.* | DOTNET_TC_CallCountThreshold | DOTNET_ThreadPool_UnfairSemaphoreSpinLimit
         | SKEIN_(TEST_.*|JOB_.*|LAUNCH_ID|LAUNCHER_STORE|RUN_DIR|NOTICES_FILE|COORDINATOR|ELASTIC|CHAOS|DATA_VERSION)
         | SKEIN_(TIMEOUT_SECONDS|TRANSPORT|ALGORITHM|EVENTS_FILE|STATUS_REPORTS)
         | SKEIN_(EMULATE_.*|ENCRYPTION|REPLAY_OF|CHECKPOINT_.*|RESUME) )$
        """,
        RegexOptions.IgnorePatternWhitespace)]
    private static partial Regex VariableOfOneCommand();

    [GeneratedRegex(@"^((kill|corrupt):rank=\d+,step=\d+;? ?)+$")]
    private static partial Regex FaultsAtSteps();
}
