namespace Skein.Core.Platform;

/// <summary>A request to a process. The first five have the numbers that POSIX gives them, which exit codes carry.</summary>
internal enum ProcessSignal
{
    /// <summary>SIGHUP, which Windows does not have.</summary>
    HangUp = 1,

    /// <summary>SIGINT, or Ctrl-C.</summary>
    Interrupt = 2,

    /// <summary>SIGQUIT, or Ctrl-Break on Windows. It asks for a dump.</summary>
    Quit = 3,

    /// <summary>SIGKILL, which cannot be handled.</summary>
    Kill = 9,

    /// <summary>SIGTERM; on Windows, closing the console or a shutdown.</summary>
    Terminate = 15,

    /// <summary>SIGUSR1. It asks for a checkpoint.</summary>
    Save = 100,

    /// <summary>SIGSTOP, which cannot be handled.</summary>
    Stop,

    /// <summary>SIGCONT.</summary>
    Continue,
}
