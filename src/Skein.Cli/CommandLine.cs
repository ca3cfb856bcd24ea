using System.CommandLine;
using System.CommandLine.Invocation;
using System.CommandLine.Parsing;
using Skein.Collectives.Files;
using Skein.Hosting.Clusters;

namespace Skein.Cli;

/// <summary>Runs a command and turns whatever goes wrong into one line on stderr and an exit code.</summary>
internal static class CommandLine
{
    /// <summary>The beginning of the line of an error.</summary>
    public const string Prefix = Messages.Prefix;

    public const int Failed = ExitCodes.Failed;
    public const int BadUsage = ExitCodes.BadUsage;

    /// <summary>A diagnosis has found something.</summary>
    public const int Found = 3;

    /// <summary>A SIGTERM ended a training that has been saved, and can go on. In sysexits.h: try again later.</summary>
    public const int Saved = ExitCodes.Saved;
    public const int Interrupted = ExitCodes.Interrupted;
    public const int Terminated = ExitCodes.Terminated;

    public static async Task<int> RunAsync(RootCommand root, string[] args)
    {
        Numbers.ReadBy(root);

        // A program's own arguments may begin with '@', which else would name a file of arguments.
        var parsed = root.Parse(args, new ParserConfiguration { ResponseFileTokenReplacer = null });
        if (parsed.Action is ParseErrorAction)
        {
            Report($"{Describe(parsed)}; see skein --help");
            return BadUsage;
        }

        try
        {
            PathOptions.Check(parsed);
            WorkloadOption.Load(parsed);
            return await parsed.InvokeAsync(
                new InvocationConfiguration { EnableDefaultExceptionHandler = false, ProcessTerminationTimeout = null });
        }
        catch (OperationCanceledException)
        {
            return Interrupted;
        }
        catch (Exception error)
        {
            Report(Advice.For(parsed, Describe(error)));
            if (parsed.GetValue(CommonOptions.Verbose)) Console.Error.WriteLine(LocalPath.HidePasswords(error.ToString()));
            return error is UsageException or ClusterException { IsBadRequest: true } ? BadUsage : Failed;
        }
        finally
        {
            RemoteArguments.Release(parsed);
        }
    }

    public static string Describe(Exception error) => Messages.Describe(error);

    /// <summary>Returns the first error of a command line that did not parse.</summary>
    public static string Describe(ParseResult parsed)
    {
        if (parsed.UnmatchedTokens is [var unmatched, ..])
        {
            // A misspelt option is taken for an argument, and only its value is left over.
            string unknown = parsed.CommandResult.Children.OfType<ArgumentResult>().SelectMany(static argument => argument.Tokens)
                .FirstOrDefault(static token => token.Value.StartsWith('-'))?.Value ?? unmatched;
            return $"unknown command or option '{unknown}'";
        }

        var message = parsed.Errors[0].Message.TrimEnd('.');
        var type = message.IndexOf(" as expected type", StringComparison.Ordinal);
        return type < 0 ? message : message[..type];
    }

    /// <summary>Writes the one line of an error.</summary>
    public static void Report(string message) => Messages.Report(message);
}
