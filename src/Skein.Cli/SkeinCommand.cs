using System.CommandLine;
using System.CommandLine.Help;
using Skein.Cli.Bench;
using Skein.Cli.Checkpoints;
using Skein.Cli.Clusters;
using Skein.Cli.Data;
using Skein.Cli.Doctor;
using Skein.Cli.Export;
using Skein.Cli.Federated;
using Skein.Cli.Functions;
using Skein.Cli.Generate;
using Skein.Cli.Help;
using Skein.Cli.Launch;
using Skein.Cli.Observability;
using Skein.Cli.Plan;
using Skein.Cli.Predict;
using Skein.Cli.Replay;
using Skein.Cli.Servers;
using Skein.Cli.Simulate;
using Skein.Cli.Train;
using Skein.Cli.Tune;

namespace Skein.Cli;

/// <summary>Makes the command <c>skein</c> with all that it can do.</summary>
internal static class SkeinCommand
{
    public static RootCommand Create()
    {
        var root = new RootCommand("Skein trains one model on many machines")
        {
            TrainCommand.Create(),
            TuneCommand.Create(),
            PredictCommands.CreatePredict(),
            PredictCommands.CreateEvaluate(),
            PredictCommands.CreateExplain(),
            ExportCommand.Create(),
            ReplayCommand.Create(),
            GenerateCommand.Create(),
            LaunchCommand.Create(),
            SubmitCommand.Create(),
            JobsCommand.Create(),
            FunctionCommand.Create(),
            ParameterServerCommand.Create(),
            FederatedCommand.Create(),
            DataCommand.Create(),
            CheckpointCommand.Create(),
            DiagnoseCommand.Create(),
            RecorderCommand.Create(),
            PlotCommand.Create(),
            TraceCommand.Create(),
            DashboardCommand.Create(),
            ReportCommand.Create(),
            TopCommand.Create(),
            BenchCommand.Create(),
            PlanCommand.Create(),
            ClusterCommand.Create(),
            DoctorCommand.Create(),
            CommonOptions.Json,
            CommonOptions.Verbose,
            CommonOptions.Seed,
            CommonOptions.RunDirectory,
            WorkloadOption.Assemblies,
        };
        root.Options.OfType<HelpOption>().Single().Action = new ShowHelp();
        AcceptHelpAll(root);
        return root;
    }

    // Only the help of skein train advertises the option, because the help of most commands is complete.
    private static void AcceptHelpAll(Command command)
    {
        foreach (Command subcommand in command.Subcommands) AcceptHelpAll(subcommand);
        if (!command.Options.Contains(TrainHelp.All)) command.Options.Add(ShowHelp.CreateHiddenAll());
    }
}
