using System.Runtime.ExceptionServices;
using Skein.Core.Runs;

namespace Skein.Core.Notices;

/// <summary>An exception that can carry another message without losing its type and its properties.</summary>
internal interface IRewordable
{
    Exception WithMessage(string message);
}

/// <summary>
/// A public entry point, at which messages change from flags to the caller's properties. All messages are written with flags, and pass
/// between processes and into files that way. Only the outermost boundary rewords, and none within the command. Thread-safe.
/// </summary>
/// <param name="listProperties">Called when the first message has a flag.</param>
internal sealed class LibraryBoundary(Func<IEnumerable<OptionProperty>> listProperties)
{
    private static readonly Func<string, string> Unchanged = static message => message;
    private static readonly AsyncLocal<Func<string, string>?> Outermost = new();

    private readonly Lazy<FlagRewriter> rewriter = new(() => new(listProperties()));

    /// <summary>Rewords a message that reaches the caller directly, through a logger or the console.</summary>
    public static Func<string, string> ForCaller => Outermost.Value ?? Unchanged;

    /// <summary>Whether the calling code runs within the command, or within a worker that Skein has started.</summary>
    public static bool IsCommand => Outermost.Value == Unchanged;

    /// <summary>Whether the calling code runs within the command, or behind a boundary that knows the caller's properties.</summary>
    public static bool IsEntered => Outermost.Value is not null;

    /// <summary>Keeps the flags in all messages until the calling async method returns.</summary>
    public static void EnterCommand() => Outermost.Value = Unchanged;

    public string Reword(string message) => message.Contains("--", StringComparison.Ordinal) ? rewriter.Value.Rewrite(message) : message;

    /// <summary>Calls <paramref name="work"/> with the function that rewords its results, and rewords its exception.</summary>
    public T Run<T>(Func<Func<string, string>, T> work)
    {
        if (Outermost.Value is not null) return work(Unchanged);
        Outermost.Value = Reword;
        try
        {
            return work(Reword);
        }
        catch (Exception error) when (Restate(error) is { } restated)
        {
            throw restated;
        }
        finally
        {
            Outermost.Value = null;
        }
    }

    public void Run(Action work) => Run(_ =>
    {
        work();
        return true;
    });

    /// <inheritdoc cref="Run{T}"/>
    public async Task<T> RunAsync<T>(Func<Func<string, string>, Task<T>> work)
    {
        if (Outermost.Value is not null) return await work(Unchanged).ConfigureAwait(false);
        Outermost.Value = Reword;
        try
        {
            return await work(Reword).ConfigureAwait(false);
        }
        catch (Exception error) when (Restate(error) is { } restated)
        {
            throw restated;
        }
    }

    /// <summary>Returns an exception of the same type with properties in its message; null if the original must pass.</summary>
    private Exception? Restate(Exception error)
    {
        string message = Reword(error.Message);
        if (message == error.Message) return null;
        Exception? cause = error.InnerException;
        Exception? restated = error switch
        {
            IRewordable own => own.WithMessage(message),
            DivergenceException => new DivergenceException(message[DivergenceException.Prefix.Length..]),
            LaunchException => new LaunchException(message, cause),
            ArgumentException { ParamName: var name } => new ArgumentException(message.Split($" (Parameter '{name}')")[0], name, cause),
            FileNotFoundException missing => new FileNotFoundException(message, missing.FileName, cause),
            DirectoryNotFoundException => new DirectoryNotFoundException(message, cause),
            IOException => new IOException(message, cause),
            InvalidDataException => new InvalidDataException(message, cause),
            InvalidOperationException => new InvalidOperationException(message, cause),
            InsufficientMemoryException => new InsufficientMemoryException(message, cause),
            NotSupportedException => new NotSupportedException(message, cause),
            FormatException => new FormatException(message, cause),
            TimeoutException => new TimeoutException(message, cause),
            UnauthorizedAccessException => new UnauthorizedAccessException(message, cause),
            _ => null,
        };
        if (restated is null || restated.GetType() != error.GetType()) return null;
        // An exception that has changed itself keeps its stack trace if it is not caught.
        if (restated == error) return null;

        restated.HResult = error.HResult;
        restated.Source = error.Source;
        foreach (object key in error.Data.Keys) restated.Data[key] = error.Data[key];
        return ExceptionDispatchInfo.SetRemoteStackTrace(restated, error.StackTrace ?? "");
    }
}
