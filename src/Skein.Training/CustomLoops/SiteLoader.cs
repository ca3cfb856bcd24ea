using System.Reflection;
using System.Text.Json;
using Skein.Core.Files;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Loads the <see cref="ILoopSite"/> of the package <c>Skein.Federated</c>, which is optional and depends on this one. A program that does
/// not reference that package gets the copy of <c>skein federated client</c>, with the libraries beside it.
/// </summary>
internal static class SiteLoader
{
    /// <summary>The environment variable that holds the command's settings as JSON.</summary>
    public const string Variable = "SKEIN_LOOP_SITE";

    private const string Package = "Skein.Federated";

    /// <summary>Returns the site that the command or the program asks for; null if the loop is no site.</summary>
    /// <exception cref="InvalidOperationException">Neither the program nor the command has the package in this version.</exception>
    public static ILoopSite? Find(LoopJob job, DistributedLoopOptions options)
    {
        string? text = Environment.GetEnvironmentVariable(Variable);
        Command? command = string.IsNullOrEmpty(text) ? null : JsonSerializer.Deserialize<Command>(text);
        if (command is null && options.Federation is null) return null;

        Type site = LoadPackage(command).GetTypes().Single(static type => type.IsAssignableTo(typeof(ILoopSite)));
        return (ILoopSite)site.GetConstructors().Single().Invoke(BindingFlags.DoNotWrapExceptions, null, [job, options], null);
    }

    /// <summary>Passes an error to the command, which prints it. An uncaught one ends the program without a stack trace.</summary>
    /// <param name="reportFile">The file that the command reads after the program has ended.</param>
    /// <param name="error">The error that the caller is about to throw.</param>
    /// <param name="isRefusal">Whether the site has not joined yet.</param>
    public static void ReportFailure(string reportFile, Exception error, bool isRefusal)
    {
        DurableFile.Write(reportFile, file => JsonSerializer.Serialize(file, new { Error = error.Message, IsRefusal = isRefusal }));
        AppDomain.CurrentDomain.UnhandledException += (_, unhandled) =>
        {
            if (unhandled.ExceptionObject == error) Environment.Exit(1);
        };
    }

    private static Assembly LoadPackage(Command? command)
    {
        try
        {
            return Assembly.Load(Package);
        }
        catch (FileNotFoundException)
        {
            return LoadFromCommand(command);
        }
    }

    private static Assembly LoadFromCommand(Command? command)
    {
        // The package uses this one's internals, which only the same version is sure to have.
        Version version = typeof(SiteLoader).Assembly.GetName().Version!;
        string? path = command?.AssemblyFile;
        if (File.Exists(path) && AssemblyName.GetAssemblyName(path).Version == version) return Assembly.LoadFrom(path);

        string number = version.ToString(fieldCount: 3);
        string reason = command is null ? "" : ", which this skein command cannot supply";
        var error = new InvalidOperationException(
            $"a site with Skein.Training {number} needs {Package} {number}{reason}: run dotnet add package {Package} --version {number}");
        if (command is not null) ReportFailure(command.ReportFile, error, isRefusal: true);
        throw error;
    }

    /// <summary>Those of the command's settings that are needed before the package is loaded.</summary>
    private sealed record Command(string ReportFile, string? AssemblyFile);
}
