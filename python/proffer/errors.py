"""The exceptions of the SDK."""


class ProfferError(Exception):
    """The base class of all of them."""


class Refused(ProfferError):
    """The cluster refused a call, a task or a subscription. Nothing was executed, and retrying does not help."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(reason, message)
        self.reason = reason
        """A code such as `INVALID_OFFER` or `STATE_CONFLICT`."""
        self.message = message

    def __str__(self) -> str:
        return f"{self.message} ({self.reason})"


class NoLeader(ProfferError):
    """No leader was found in time. The message has each master's last error."""


class OutcomeUnknown(ProfferError):
    """The response to a call that must not be retried was lost."""


class Ended(ProfferError):
    """The subscription is over. A call that raises this may or may not have been executed."""


class Fenced(Ended):
    """Another instance of the framework has taken over. This one must stop."""


class Completed(Ended):
    """The framework was torn down by someone else, or its failover timeout expired."""


class Closed(Ended):
    """This process closed the scheduler or tore the framework down."""
