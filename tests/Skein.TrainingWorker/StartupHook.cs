using System.Diagnostics;
using Microsoft.Extensions.Hosting;
using Skein.TrainingWorker;

/// <summary>Attaches a <see cref="ServiceStopper"/> to the host of any program whose <c>DOTNET_STARTUP_HOOKS</c> names this file.</summary>
internal static class StartupHook
{
    public static void Initialize() => DiagnosticListener.AllListeners.Subscribe(new Observer<DiagnosticListener>(Listen));

    private static void Listen(DiagnosticListener listener)
    {
        if (listener.Name != "Microsoft.Extensions.Hosting") return;
        listener.Subscribe(new Observer<KeyValuePair<string, object?>>(static happening =>
        {
            if (happening is { Key: "HostBuilt", Value: IHost host }) ServiceStopper.Attach(host);
        }));
    }

    private sealed class Observer<T>(Action<T> receive) : IObserver<T>
    {
        public void OnNext(T value) => receive(value);

        public void OnError(Exception error)
        {
        }

        public void OnCompleted()
        {
        }
    }
}
